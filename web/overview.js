// Overview screen. Shows cluster health, data loss, worker load and recent activity.
import { html, icon, render, count, rate, clock, ago, plural, $ } from './dom.js';
import { state, watch, WORDS } from './store.js';
import { gap, stories, tell } from './stories.js';
import { board } from './board.js';

const NEWS_MS = 120000; // How long the summary mentions a lost worker.
const LOSS_MS = 3600000; // How long the summary mentions a lost broker session or a state reset.
const TILES_AT_ONCE = 400; // Above this number of pipelines, text and tiles are drawn in separate frames.
const isOff = p => p.state !== 'run' && p.state !== 'move';

// ---- Health summary: [tone, headline, explanation] ----
export const mayFail = s => s.tolerated ? `The cluster can tolerate ${plural(s.tolerated, 'coordinator failure')}.` : 'The cluster cannot tolerate a coordinator failure.';
const spare = (s, away) => `${plural(s.workers.filter(w => w.status === 'ready').length, 'worker')} and ${plural(s.members.length - away, 'coordinator')} are up. ${mayFail(s)}`;

// Returns a reminder of an unfinished upgrade, or "" if all nodes run the same version.
export function versions(s) {
  const who = new Map();
  for (const [name, version] of [...s.members.map(m => [`coordinator ${m.node_id}`, m.version]), ...s.workers.map(w => [w.id, w.version])]) {
    if (version) who.set(version, [...(who.get(version) || []), name]);
  }
  const one = ([version, names]) => `${version} on ${names.slice(0, 4).join(', ')}${names.length > 4 ? ` and ${names.length - 4} more` : ''}`;
  return who.size > 1 ? `${who.size} versions are running: ${[...who].map(one).join('; ')}. New features become available once all nodes are upgraded.` : '';
}

// Returns [headline, explanation] for each type of data loss that occurred, with confirmed losses first.
function lost(s) {
  // Ignore state resets caused by a program update, because the user expects them.
  const late = s.losses.filter(e => Date.now() - new Date(e.at) < LOSS_MS && !/^the update /.test(e.why));
  const of = kind => new Set(late.filter(e => e.kind === kind).map(e => e.subject.id)).size, forgotten = of('session_lost'), anew = of('state_lost');
  return [s.lost && [`${plural(s.lost, 'input')} lost`, 'A source has gaps in its sequence numbers, or inputs have no recorded outcome.'],
    s.given && [`${plural(s.given, 'event')} lost`, 'Events were dropped or could not be delivered, and were not saved as dead letters.'],
    forgotten && ['Inputs may be lost', `The broker lost the sessions of ${plural(forgotten, 'pipeline')}. Messages published before they resubscribed were not received.`],
    anew && [`State reset in ${plural(anew, 'pipeline')}`, 'Operator state, such as windows, counts and sequences, was lost.']].filter(Boolean);
}

function verdict(s) {
  const off = s.pipelines.filter(isOff).length, away = s.members.filter(m => m.status === 'UNREACHABLE').length, all = plural(s.pipelines.length, 'pipeline');
  if (s.staleSince) return ['warn', `No leader for ${ago(s.staleSince)}: pipeline status is unknown`,
    `Last known status: ${count(s.pipelines.length - off)} of ${all} running. Pipelines cannot fail over until a leader is elected.`];
  if (!s.workers.length) return ['plain', 'No workers yet', 'Pipelines run on workers. Start a worker with the command below, and it will appear here.'];
  if (!s.pipelines.length) return ['plain', 'Ready for the first pipeline', `${plural(s.workers.length, 'worker')} and ${plural(s.members.length, 'coordinator')} are up.`];
  const loss = stories(s.events).find(x => x.kind === 'loss' && x.moves.length && Date.now() - new Date(x.at) < NEWS_MS);
  const news = loss ? `${loss.worker} was lost ${ago(loss.at)} ago. ${gap(loss)}. ` : '', rest = spare(s, away);
  const losses = lost(s), last = s.losses.map(e => e.at).sort().at(-1);
  const also = losses.map(([head, why], i) => (i ? `${head}: ${why}` : why)).join(' ');
  if (losses.length) return ['bad', losses[0][0], `${also} ${off ? `${count(s.pipelines.length - off)} of ${all} running. ` : ''}${news}${rest}`];
  if (off === s.pipelines.length) return ['warn', 'No pipelines running', news + rest];
  if (off) return ['warn', `${count(s.pipelines.length - off)} of ${all} running`, news + rest];
  const run = s.pipelines.length === 1 ? '1 pipeline running' : `All ${all} running`;
  if (away) return ['warn', `${run}, ${plural(away, 'coordinator')} unreachable`, news + rest];
  return ['ok', run, `${news}${last ? `The last data loss was ${ago(last)} ago.` : 'No input lost.'} ${rest}`];
}

// ---- Problem list, with one row per cause ----
function trouble([cause, list]) {
  const [first] = list, isOne = list.length === 1;
  const href = isOne ? `#/p/${encodeURIComponent(first.group)}/${encodeURIComponent(first.name)}` : `#/pipelines/${encodeURIComponent(cause)}`;
  return html`<li data-key="${cause}"><a href="${href}">${icon(first.state)}<b>${isOne ? first.path : plural(list.length, 'pipeline')}</b>
    <span>${WORDS[first.state]}: ${cause}</span><em>${isOne ? 'Details' : 'Show all'}</em></a></li>`;
}

function absent(m, tolerated) {
  const what = m.status === 'UNREACHABLE' ? 'is unreachable' : `is catching up (${count(m.lag)} log entries behind)`;
  return html`<li data-key="m${m.node_id}"><a href="#/cluster">${icon('fail')}<b>Coordinator ${m.node_id}</b>
    <span>${what}. ${tolerated ? '' : 'The cluster cannot tolerate another coordinator failure until it recovers.'}</span><em>Details</em></a></li>`;
}

function attention(s) {
  const causes = new Map();
  for (const p of s.pipelines.filter(isOff)) {
    const cause = p.error || 'no reason reported yet';
    if (causes.has(cause)) causes.get(cause).push(p); else causes.set(cause, [p]);
  }
  const rows = [...[...causes].map(trouble), ...s.members.filter(m => m.status !== 'HEALTHY').map(m => absent(m, s.tolerated))];
  return rows.length ? html`<ul class="attention" aria-label="Needs attention">${rows.slice(0, 5)}</ul>` : '';
}

// ---- Throughput and loss counters ----
function spark(values, i) {
  const top = Math.max(1, ...values.map(v => v[0])), width = Math.max(20, values.length - 1);
  const at = (v, n) => `${width - values.length + n + 1},${(23 - 21 * v[i] / top).toFixed(1)}`;
  return html`<svg class="spark" viewBox="0 0 ${width} 24" preserveAspectRatio="none" aria-hidden="true">
    <path d="M${values.map(at).join('L') || '0,23'}" vector-effect="non-scaling-stroke"/></svg>`;
}

const figures = s => html`<dl class="figures">
  <div><dt>In</dt><dd>${rate(s.in)}<small>/s</small></dd>${spark(s.history, 0)}</div>
  <div><dt>Out</dt><dd>${rate(s.out)}<small>/s</small></dd>${spark(s.history, 1)}</div>
  <div class="${lost(s).length ? 'bad' : ''}"><dt>Lost</dt><dd>${count(s.lost + s.given)}${s.losses.length ? '+' : ''}</dd>
    <p>${s.losses.length ? 'the actual number may be higher' : 'missing or undelivered events'}</p></div>
  <div><dt>Duplicates</dt><dd>${count(s.doubled)}</dd><p>redelivered inputs (upper bound)</p></div>
  <div><dt>Rejected</dt><dd>${count(s.rejected)}</dd><p>inputs that failed to decode</p></div></dl>`;

// ---- Failover timeline, with at most four phases for any number of pipelines ----
function phases(n, chosen, done) {
  const half = done[done.length >> 1], last = done.at(-1), list = [['Workers assigned', 0, chosen], [n === 1 ? 'Pipeline resumed' : 'First resumed', chosen, done[0]]];
  if (n > 3) list.push(['Half resumed', done[0], half]);
  if (n > 1) list.push([done.length === n ? `All ${count(n)} resumed` : `${count(done.length)} of ${count(n)} resumed`, n > 3 ? half : done[0], last]);
  return list.filter(phase => phase[2] !== undefined);
}

function failover(story) {
  const n = story.moves.length, done = story.moves.filter(m => m.end).map(m => m.after).sort((a, b) => a - b), late = story.moves.filter(m => !m.end);
  const chosen = new Date(story.moves[0].start) - new Date(story.at), span = Math.max(1, done.at(-1) || 0);
  const who = n === 1 ? story.moves[0].path : done.length === n ? `all ${count(n)} pipelines` : `${count(done.length)} of ${count(n)} pipelines`;
  const bar = ([label, from, to]) => html`<li data-key="${label}"><span>${label}</span>
    <i css="--a:${Math.min(98, 100 * from / span)}%;--b:${Math.max(1.5, 100 * (to - from) / span)}%"></i><b>${to}<small> ms</small></b></li>`;
  return html`<div class="loss" data-key="${story.key}">
    <div class="big">${done.length ? html`<b>${done.at(-1)}</b> ms <span>until ${who} resumed</span>` : html`<b>${count(n)}</b> <span>${n === 1 ? 'pipeline is' : 'pipelines are'} failing over</span>`}</div>
    <p><b>${story.worker}</b> was lost at ${clock(story.at, true)}: ${story.why}${story.silent === undefined ? '' : ` (detected ${count(story.silent)} ms after its last message)`}</p>
    <ol class="phases">${phases(n, chosen, done).map(bar)}</ol>
    ${late.length && done.length ? html`<p>${icon('wait')} ${late.slice(0, 2).map(m => m.path).join(', ')}${late.length > 2 ? ` and ${late.length - 2} more` : ''} ${late.length === 1 ? 'is' : 'are'} still waiting</p>` : ''}</div>`;
}

// ---- Sidebar: coordinators and the last failover ----
// Returns [icon, status label, replication lag] for a coordinator.
export function place(m, term) {
  const isHealthy = m.status === 'HEALTHY', isAway = m.status === 'UNREACHABLE';
  return [isHealthy ? m.is_leader ? 'star' : 'run' : 'fail', m.is_leader ? 'leader' : isHealthy ? 'follower' : isAway ? 'unreachable' : 'catching up',
    m.lag === null || isAway ? '' : m.lag ? `${count(m.lag)} entries behind` : m.is_leader ? `term ${term}` : 'no lag'];
}

function member(m, term) {
  const [mark, word, lag] = place(m, term);
  return html`<li data-key="${m.node_id}" class="${m.is_leader ? 'leads' : ''} ${m.status === 'HEALTHY' ? '' : 'off'}">
    ${icon(mark)}<b>${m.node_id}</b><span>${word}</span><span class="n">${lag}</span></li>`;
}

function side(s, list) {
  const losses = list.filter(x => x.kind === 'loss' && x.moves.length);
  const slowest = loss => `${loss.worker} ${Math.max(0, ...loss.moves.filter(m => m.end).map(m => m.after))} ms`;
  const before = losses.length > 1 ? html`<p class="before">Earlier failovers: ${losses.slice(1, 4).map(slowest).join(', ')}</p>` : '';
  return html`<section><h2>Coordinators</h2><ul class="members">${s.members.map(m => member(m, s.term))}</ul>${versions(s) ? html`<p class="before">${versions(s)}</p>` : ''}</section>
    <section><h2>Last failover</h2>${losses.length ? html`${failover(losses[0])}${before}`
      : html`<p class="empty">No failovers yet. When a worker fails, this panel shows how long its pipelines were interrupted.</p>`}</section>`;
}

function news(story) {
  const [head, rest] = tell(story);
  return html`<li data-key="${story.key}" class="${story.tone}"><time>${ago(story.at)}</time><span><b>${head}</b> ${rest}</span></li>`;
}

function top(s) {
  const [tone, head, sub] = verdict(s), first = s.members[0]?.address || location.origin;
  return html`<section class="verdict ${tone}"><h1>${icon({ ok: 'run', warn: 'wait', bad: 'fail', plain: 'skip' }[tone])}${head}</h1><p>${sub}</p></section>
    ${attention(s)}
    ${s.workers.length ? '' : html`<pre class="hint">perun worker --worker-id w1 --coordinator ${first}</pre>`}
    ${s.workers.length && !s.pipelines.length ? html`<p class="begin"><a class="button main" href="#/deploy">Create a pipeline</a></p>` : ''}
    ${s.pipelines.length ? figures(s) : ''}`;
}

export function mount(root) {
  render(root, html`<div id="top"></div><div class="cols">
    <div><section id="workers" aria-labelledby="hw"><h2 id="hw">Workers <span class="legend" id="legend"></span></h2><div id="board" data-own></div></section>
      <section id="now"></section></div><aside id="side"></aside></div>`);
  const place = board($('#board'));
  const write = () => {
    const list = stories(state.events);
    render($('#top'), top(state));
    $('#workers').hidden = !state.workers.length;
    render($('#side'), side(state, list));
    render($('#now'), html`<h2>Recent activity <a href="#/events">All events</a></h2><ol class="brief">${list.slice(0, 6).map(news)}</ol>`);
  };
  let due = 0, mustWrite = false, mustDraw = false, hasWritten = false;
  const draw = () => {
    mustDraw = place(state);
    const { classList } = $('#board');
    $('#legend').textContent = classList.contains('many') ? 'Running pipelines are hidden.' : classList.contains('dense') ? 'Each square is a pipeline. A stronger color means a higher input rate.' : '';
  };
  const next = () => { if (mustWrite || mustDraw) due ||= requestAnimationFrame(frame); };
  const frame = () => { // Alternate between text and tiles to keep each frame short.
    due = 0;
    hasWritten = mustWrite && !(hasWritten && mustDraw);
    if (hasWritten) { write(); [mustWrite, mustDraw] = [false, true]; } else draw();
    next();
  };
  const update = () => {
    if (state.pipelines.length > TILES_AT_ONCE) mustWrite = true; else { write(); draw(); }
    next();
  };
  write();
  if (state.pipelines.length > TILES_AT_ONCE) mustDraw = true; else draw();
  next();
  const stop = watch(update);
  return () => { stop(); cancelAnimationFrame(due); };
}
