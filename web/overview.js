// Overview screen. Shows active alarms and pipeline health, followed by throughput, workers and recent activity.
import { html, icon, render, count, rate, clock, ago, now, plural, $ } from './dom.js';
import { isOneMachine, isStale, isWorkerDown, state, watch, STATE_LABELS } from './store.js';
import { describeFailover, activities, describeActivity } from './activity.js';
import { mountNewestAlarms } from './alarms.js';
import { board } from './board.js';
import { conditionList } from './conditions.js';
import { mountRates } from './rates.js';
import { countInSync } from './standbys.js';

const RECENT_FAILOVER_MS = 120000; // How long the summary mentions a lost worker.
const TILES_AT_ONCE = 400; // Above this number of pipelines, text and tiles are drawn in separate frames.
const countState = (s, name) => s.pipelines.filter(p => p.state === name).length;

// ---- Health summary: [tone, headline, explanation] ----
export const faultTolerance = s =>
  s.tolerated
    ? `The cluster can tolerate ${plural(s.tolerated, 'coordinator failure')}.`
    : 'The cluster cannot tolerate a coordinator failure.';
export const countUnreachable = s => s.members.filter(m => m.status === 'UNREACHABLE').length;
// Returns a phrase about a coordinator that runs but cannot do its work, or "".
const memberFault = m =>
  m.disk_stalled ? 'has a disk that does not complete writes' : m.http_error ? 'has a failing HTTP connection' : '';
export function describeFaultyMember(s) {
  const m = s.members.find(memberFault);
  return m ? `Coordinator ${m.node_id} ${memberFault(m)}` : '';
}
const nodesUp = s =>
  `${plural(s.workers.filter(w => !isWorkerDown(w)).length, 'worker')} and ` +
  `${plural(s.members.length - countUnreachable(s), 'coordinator')} are up.`;
// Returns the reason why the state is only the last known one.
export const whyStale = s =>
  s.denied ? 'API key rejected' : s.downSince ? 'Not connected' : `No leader for ${ago(s.staleSince)}`;

// Returns a reminder of an unfinished upgrade, or "" if all nodes run the same version.
export function versions(s) {
  const nodesByVersion = new Map();
  for (const [name, version] of [
    ...s.members.map(m => [`coordinator ${m.node_id}`, m.version]),
    ...s.workers.map(w => [w.id, w.version]),
  ]) {
    if (version) nodesByVersion.set(version, [...(nodesByVersion.get(version) || []), name]);
  }
  const format = ([version, names]) =>
    `${version} on ${names.slice(0, 4).join(', ')}${names.length > 4 ? ` and ${names.length - 4} more` : ''}`;
  return nodesByVersion.size > 1
    ? `${nodesByVersion.size} versions are running: ${[...nodesByVersion].map(format).join('; ')}. ` +
        'Install the same version on all nodes.'
    : '';
}

// Returns a text such as "9 of 12 pipelines healthy, 3 paused". It starts with the first of `states` that occurs.
function pipelineSummary(s, states) {
  const [[first, n], ...others] = states.map(name => [STATE_LABELS[name], countState(s, name)]).filter(([, n]) => n),
    share = n < s.pipelines.length || states[0] === 'failing' ? `${count(n)} of ` : n > 1 ? 'All ' : '';
  const rest = others.map(([label, n]) => `, ${count(n)} ${label}`).join('');
  return `${share}${plural(s.pipelines.length, 'pipeline')} ${first}${rest}`;
}

function healthSummary(s) {
  const unreachable = countUnreachable(s),
    fault = describeFaultyMember(s),
    has = name => countState(s, name) > 0;
  if (isStale())
    return [
      'warn',
      `${whyStale(s)}: pipeline status is unknown`,
      `Last known status: ${count(countState(s, 'run'))} of ${plural(s.pipelines.length, 'pipeline')} healthy.` +
        (s.staleSince && !isOneMachine() ? ' Pipelines cannot fail over until a leader is elected.' : ''),
    ];
  if (!s.pipelines.length) {
    if (fault) return ['warn', fault, nodesUp(s)];
    if (!s.workers.length)
      return [
        'plain',
        'No workers yet',
        'Pipelines run on workers. Start a worker with the command below, and it will appear here.',
      ];
    return s.workers.some(w => w.status === 'ready')
      ? ['plain', 'Ready for the first pipeline', nodesUp(s)]
      : ['warn', 'No worker is ready', nodesUp(s)];
  }
  const loss = activities(s.events).find(
    x => x.kind === 'loss' && (x.moves.length || x.pipelines) && now() - new Date(x.at) < RECENT_FAILOVER_MS,
  );
  const isBack = s.workers.some(w => w.id === loss?.worker && w.status === 'ready' && w.status_since > loss.at),
    explanation = loss
      ? `${loss.worker} was ${loss.verb} ${ago(loss.at)} ago${isBack ? ' and has recovered' : ''}. ${describeFailover(loss)}.`
      : '';
  if (has('failing') || has('degraded')) {
    const paused = s.pipelines.filter(p => p.isPaused).length,
      headline = pipelineSummary(s, ['failing', 'degraded']) + (paused ? `, ${count(paused)} paused` : '');
    return [has('failing') ? 'bad' : 'warn', headline, explanation];
  }
  const headline = pipelineSummary(s, ['run', 'wait', 'move', 'no', 'held']);
  if (fault) return ['warn', fault, explanation || `${headline}.`];
  if (unreachable) return ['warn', `${headline}, ${plural(unreachable, 'coordinator')} unreachable`, explanation];
  const dropping = s.conditions.find(c => c.connector && c.severity !== 'info');
  if (dropping) return ['warn', `The broker of ${dropping.connector} dropped messages`, explanation || `${headline}.`];
  const unapplied = s.conditions.find(c => c.file && c.severity !== 'info');
  if (unapplied?.type === 'keys_need_attention')
    return ['warn', 'The API keys need attention', explanation || `${headline}.`];
  if (unapplied) return ['warn', `${unapplied.file} is not in effect`, explanation || `${headline}.`];
  return [has('run') && !['wait', 'move', 'no'].some(has) ? 'ok' : 'plain', headline, explanation];
}

// ---- Problems ----
function coordinatorProblem(m, isAtLimit) {
  const what =
    memberFault(m) ||
    (m.status === 'UNREACHABLE' ? 'is unreachable' : `is catching up (${count(m.lag)} log entries behind)`);
  return html`<li data-key="m${m.node_id}"><a href="#/cluster">${icon('fail')}<span><b>Coordinator ${m.node_id}</b>
    ${what}. ${
      isAtLimit ? 'The cluster cannot tolerate another coordinator failure until it recovers.' : ''
    }</span><em>Details</em></a></li>`;
}

function problemList(s) {
  const rows = s.members
    .filter(m => m.status !== 'HEALTHY' || memberFault(m))
    .map(m => coordinatorProblem(m, !s.tolerated && !isStale()));
  return html`${conditionList()}
    ${rows.length ? html`<ul class="attention" aria-label="Needs attention">${rows}</ul>` : ''}`;
}

// ---- First steps in an empty cluster ----
const FIRST_STEPS = [
  ['Connect a broker', 'Enter the address of your MQTT broker and test the connection.', '#/c', 'New connector'],
  ['Look at your data', 'See which topics your devices publish, and what they send.', '#/topics', 'Browse topics'],
  ['Deploy a rule', 'Start from a guide rule, and try it on your own messages.', '#/deploy', 'Create a pipeline'],
];
function firstSteps(s) {
  const next = s.connectors.length ? 1 : 0;
  const step = ([heading, text, href, action], i) => html`<li class="panel"><h2>${i + 1}. ${heading}</h2>
    <p class="why">${text}</p><a class="button ${i === next ? 'main' : ''}" href="${href}">${action}</a></li>`;
  return html`<ol class="begin">${FIRST_STEPS.map(step)}</ol>`;
}

// ---- Counters ----
function standbyFigure(s) {
  const wanted = s.pipelines.filter(p => p.standby);
  if (isOneMachine() || !wanted.length) return null;
  return html`<dt>Standbys in sync</dt><dd>${countInSync(wanted)}<small> of ${count(wanted.length)}</small></dd>
    <dd>ready to take over</dd>`;
}
const figures = (s, rates) => html`
  <div><dt>In</dt><dd>${rate(rates.inRate)}<small>/s</small></dd><dd>events received</dd></div>
  <div><dt>Out</dt><dd>${rate(rates.outRate)}<small>/s</small></dd><dd>results produced</dd></div>
  <div>${standbyFigure(s) ?? html`<dt>Errors</dt><dd>${rate(rates.errorRate)}<small>/s</small></dd><dd>failed or rejected inputs</dd>`}</div>
  <div><dt>Rejected</dt><dd>${count(s.rejected)}</dd><dd>undecodable inputs since the pipelines started</dd></div>`;

// ---- Failover timeline, with at most four phases for any number of pipelines ----
function phases(n, chosen, done) {
  const half = done[done.length >> 1],
    last = done.at(-1),
    list = [
      ['Loss detected', 0, chosen],
      [n === 1 ? 'Pipeline resumed' : 'First resumed', chosen, done[0]],
    ];
  if (n > 3) list.push(['Half resumed', done[0], half]);
  if (n > 1)
    list.push([
      done.length === n ? `All ${count(n)} resumed` : `${count(done.length)} of ${count(n)} resumed`,
      n > 3 ? half : done[0],
      last,
    ]);
  return list.filter(phase => phase[2] !== undefined);
}

function failover(activity) {
  const n = activity.moves.length,
    done = activity.moves
      .filter(m => m.end)
      .map(m => m.after)
      .sort((a, b) => a - b),
    pending = activity.moves.filter(m => !m.end);
  const chosen = Date.parse(activity.moves[0].start) - activity.start,
    span = Math.max(1, done.at(-1) || 0);
  const subject =
    n === 1
      ? activity.moves[0].path
      : done.length === n
        ? `all ${count(n)} pipelines`
        : `${count(done.length)} of ${count(n)} pipelines`;
  const bar = ([label, from, to]) => html`<li data-key="${label}"><span>${label}</span>
    <i css="--a:${Math.min(98, (100 * from) / span)}%;--b:${Math.max(
      1.5,
      (100 * (to - from)) / span,
    )}%"></i><b>${to}<small> ms</small></b></li>`;
  return html`<div class="loss" data-key="${activity.key}">
    <div class="big">${
      done.length
        ? html`<b>${done.at(-1)}</b> ms <span>until ${subject} resumed</span>`
        : html`<b>${count(n)}</b> <span>${n === 1 ? 'pipeline is' : 'pipelines are'} failing over</span>`
    }</div>
    <p><b>${activity.worker}</b> was ${activity.verb} at ${clock(activity.at, true)}: ${activity.why}${
      activity.silent === undefined ? '' : ` (detected ${count(activity.silent)} ms after its last message)`
    }</p>
    <ol class="phases">${phases(n, chosen, done).map(bar)}</ol>
    ${
      pending.length && done.length
        ? html`<p>${icon('wait')} ${pending
            .slice(0, 2)
            .map(m => m.path)
            .join(
              ', ',
            )}${pending.length > 2 ? ` and ${pending.length - 2} more` : ''} ${pending.length === 1 ? 'is' : 'are'}
            still waiting</p>`
        : ''
    }</div>`;
}

// ---- Sidebar: coordinators and the last failover ----
// Returns [icon, status label, replication lag] for a coordinator.
export function memberStatus(m, term) {
  if (m.disk_stalled) return ['fail', 'disk stalled', ''];
  const isHealthy = m.status === 'HEALTHY',
    isUnreachable = m.status === 'UNREACHABLE';
  return [
    isHealthy ? (m.is_leader ? 'star' : 'run') : 'fail',
    m.is_leader ? 'leader' : isHealthy ? 'follower' : isUnreachable ? 'unreachable' : 'catching up',
    m.lag === null || isUnreachable
      ? ''
      : m.lag
        ? `${count(m.lag)} entries behind`
        : m.is_leader
          ? `term ${term}`
          : 'no lag',
  ];
}

function member(m, term) {
  const [mark, label, lag] = memberStatus(m, term);
  return html`<li data-key="${m.node_id}" class="${m.is_leader ? 'leads' : ''} ${m.status === 'HEALTHY' ? '' : 'off'}">
    ${icon(mark)}<b>${m.node_id}</b><span>${label}</span><span class="n">${lag}</span></li>`;
}

function sidebar(s, list) {
  const losses = list.filter(x => x.kind === 'loss' && x.moves.length);
  const slowest = loss => `${loss.worker} ${Math.max(0, ...loss.moves.filter(m => m.end).map(m => m.after))} ms`;
  const before =
    losses.length > 1
      ? html`<p class="before">Earlier failovers: ${losses.slice(1, 4).map(slowest).join(', ')}</p>`
      : '';
  return html`<section><h2>Coordinators</h2>
    <ul class="members">${s.members.map(m => member(m, s.term))}</ul>
    <p class="before">${isStale() ? '' : `${nodesUp(s)} ${faultTolerance(s)}`}</p>${
      versions(s) ? html`<p class="before">${versions(s)}</p>` : ''
    }</section>
    <section><h2>Last failover</h2>${
      losses.length
        ? html`${failover(losses[0])}${before}`
        : html`<p class="empty">No failovers yet. When a worker fails, this panel shows how long its pipelines were
          interrupted.</p>`
    }</section>`;
}

function activityRow(activity) {
  const [head, rest] = describeActivity(activity);
  return html`<li data-key="${activity.key}"
    class="${activity.tone}"><time>${ago(activity.at)}</time><span><b>${head}</b> ${rest}</span></li>`;
}

// `alarms` is [icon, text], or null if no rule has an alarm.
function top(s, alarms) {
  const [tone, head, sub] = healthSummary(s),
    first = s.members[0]?.address || location.origin;
  return html`<section class="verdict ${tone}">
    <h1>${alarms ? html`<a href="#/alarms">${icon(alarms[0])}${alarms[1]}</a>` : ''}
    <span>${icon({ ok: 'run', warn: 'degraded', bad: 'failing', plain: 'skip' }[tone])}${head}</span></h1>
    ${sub ? html`<p>${sub}</p>` : ''}</section>
    ${problemList(s)}
    ${s.workers.length ? '' : html`<pre class="hint">perun worker --worker-id w1 --coordinator ${first}</pre>`}
    ${s.workers.length && !s.pipelines.length ? firstSteps(s) : ''}`;
}

export function mount(root) {
  render(
    root,
    html`<div id="top"></div><section class="panel" id="newest" hidden></section>
    <div class="cols" id="traffic"><section class="panel" id="rates"></section><dl class="figures"></dl></div>
    <div class="cols" id="lower">
    <div><section id="workers" aria-labelledby="hw"><h2><span id="hw"></span> <span class="legend" id="legend"></span></h2>
    <div id="board" data-own></div></section>
      <section id="now"></section></div><aside id="side"></aside></div>`,
  );
  const drawBoard = board($('#board'));
  let alarms = null,
    rates = {};
  const write = () => {
    const list = activities(state.events);
    render($('#top'), top(state, alarms));
    render($('.figures'), figures(state, rates));
    $('#traffic').hidden = !state.pipelines.length;
    $('#workers').hidden = !state.workers.length || (isOneMachine() && !state.pipelines.length);
    $('#hw').textContent = isOneMachine() ? 'Pipelines' : 'Workers';
    $('#lower').classList.toggle('single', isOneMachine());
    $('#side').hidden = isOneMachine();
    render($('#side'), isOneMachine() ? html`` : sidebar(state, list));
    render(
      $('#now'),
      html`<h2>Recent activity <a href="#/events">All events</a></h2>
        <ol class="brief">${list.slice(0, 6).map(activityRow)}</ol>`,
    );
  };
  let frameId = 0,
    mustWrite = false,
    mustDraw = false,
    hasWritten = false;
  const draw = () => {
    mustDraw = drawBoard(state);
    const { classList } = $('#board');
    $('#legend').textContent = classList.contains('many')
      ? 'Healthy pipelines are hidden.'
      : classList.contains('dense')
        ? 'Each square is a pipeline. A stronger color means a higher input rate.'
        : '';
  };
  const next = () => {
    if (mustWrite || mustDraw) frameId ||= requestAnimationFrame(frame);
  };
  const frame = () => {
    // Alternate between text and tiles to keep each frame short.
    frameId = 0;
    hasWritten = mustWrite && !(hasWritten && mustDraw);
    if (hasWritten) {
      write();
      [mustWrite, mustDraw] = [false, true];
    } else draw();
    next();
  };
  const update = () => {
    if (state.pipelines.length > TILES_AT_ONCE) mustWrite = true;
    else {
      write();
      draw();
    }
    next();
  };
  write();
  if (state.pipelines.length > TILES_AT_ONCE) mustDraw = true;
  else draw();
  next();
  const stop = watch(update);
  const stopRates = mountRates($('#rates'), '/rates', () => state, latest => {
    rates = latest;
    render($('.figures'), figures(state, rates));
  });
  const stopAlarms = mountNewestAlarms($('#newest'), headline => {
    alarms = headline;
    render($('#top'), top(state, alarms));
  });
  return () => {
    stopAlarms();
    stopRates();
    stop();
    cancelAnimationFrame(frameId);
  };
}
