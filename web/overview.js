// Is it healthy? What just happened, and did we lose anything? Who is overloaded?
import { html, icon, render, count, rate, clock, ago, plural, $ } from './dom.js';
import { state, watch, WORDS } from './store.js';
import { gap, stories, tell } from './stories.js';
import { board } from './board.js';

const NEWS_MS = 120000;                                     // how long a loss is told in the headline
const LOSS_MS = 3600000;                                    // and that something is lost which nobody can count
const TILES_AT_ONCE = 400;                                  // with the sentences; more have a frame of their own
const isOff = p => p.state !== 'run' && p.state !== 'move';

// ---- the answer in two sentences: [tone, headline, explanation] ----
export const mayFail = s => s.tolerated ? `${s.tolerated === 1 ? 'one' : s.tolerated} more may fail` : 'none may fail';
const spare = (s, away) => `${plural(s.workers.filter(w => w.status === 'ready').length, 'worker')}, ${plural(s.members.length - away, 'coordinator')}: ${mayFail(s)}.`;

// An upgrade that is half done is no trouble, but it is easily forgotten. "": all have the same version.
export function versions(s) {
  const who = new Map();
  for (const [name, version] of [...s.members.map(m => [`coordinator ${m.node_id}`, m.version]), ...s.workers.map(w => [w.id, w.version])]) {
    if (version) who.set(version, [...(who.get(version) || []), name]);
  }
  const one = ([version, names]) => `${version} on ${names.slice(0, 4).join(', ')}${names.length > 4 ? ` and ${names.length - 4} more` : ''}`;
  return who.size > 1 ? `${who.size} versions run: ${[...who].map(one).join('; ')}. What only the newer one can do waits until all have it.` : '';
}

// All that is known to be lost, the surest first: [headline, explanation].
function lost(s) {
  const late = s.losses.filter(e => Date.now() - new Date(e.at) < LOSS_MS && !/^the update /.test(e.why));       // who changes a program knows
  const of = kind => new Set(late.filter(e => e.kind === kind).map(e => e.subject.id)).size, forgotten = of('session_lost'), anew = of('state_lost');
  return [s.lost && [`${plural(s.lost, 'input')} lost`, 'Their numbers are missing at the source, or no fate is known.'],
    s.given && [`${plural(s.given, 'event')} lost`, 'They were dropped, or no sink took them, and no dead letter has them.'],
    forgotten && ['Inputs may be lost', `The broker had forgotten the sessions of ${plural(forgotten, 'pipeline')}, and what was published meanwhile.`],
    anew && [`${plural(anew, 'pipeline')} began anew`, 'What the operators remembered is lost: windows, counts, sequences.']].filter(Boolean);
}

function verdict(s) {
  const off = s.pipelines.filter(isOff).length, away = s.members.filter(m => m.status === 'UNREACHABLE').length, all = plural(s.pipelines.length, 'pipeline');
  if (s.staleSince) return ['warn', `No leader for ${ago(s.staleSince)}: what runs is not known`,
    `${count(s.pipelines.length - off)} of ${all} ran when the last one was lost. Nobody moves the pipelines of workers that are lost meanwhile.`];
  if (!s.workers.length) return ['plain', 'No workers yet', 'Pipelines run on workers. The first one appears here as soon as it connects.'];
  if (!s.pipelines.length) return ['plain', 'Ready for the first pipeline', `${plural(s.workers.length, 'worker')} and ${plural(s.members.length, 'coordinator')} are up.`];
  const loss = stories(s.events).find(x => x.kind === 'loss' && x.moves.length && Date.now() - new Date(x.at) < NEWS_MS);
  const news = loss ? `${loss.worker} was lost ${ago(loss.at)} ago; ${gap(loss)}. ` : '', rest = spare(s, away);
  const losses = lost(s), last = s.losses.map(e => e.at).sort().at(-1);
  const also = losses.map(([head, why], i) => (i ? `${head}: ${why}` : why)).join(' ');
  if (losses.length) return ['bad', losses[0][0], `${also} ${off ? `${count(s.pipelines.length - off)} of ${all} run. ` : ''}${news}${rest}`];
  if (off === s.pipelines.length) return ['warn', 'No pipeline runs', news + rest];
  if (off) return ['warn', `${count(s.pipelines.length - off)} of ${all} run`, news + rest];
  const run = s.pipelines.length === 1 ? 'The pipeline runs' : `All ${all} run`;
  if (away) return ['warn', `${run}; ${plural(away, 'coordinator')} away`, news + rest];
  return ['ok', run, `${news}${last ? `Last loss ${ago(last)} ago.` : 'No input lost.'} ${rest}`];
}

// ---- what wants attention: one line a cause ----
function trouble([cause, list]) {
  const [first] = list, isOne = list.length === 1;
  const href = isOne ? `#/p/${encodeURIComponent(first.group)}/${encodeURIComponent(first.name)}` : `#/pipelines/${encodeURIComponent(cause)}`;
  return html`<li data-key="${cause}"><a href="${href}">${icon(first.state)}<b>${isOne ? first.path : plural(list.length, 'pipeline')}</b>
    <span>${WORDS[first.state]}: ${cause}</span><em>${isOne ? 'Why' : 'Show them'}</em></a></li>`;
}

function absent(m, tolerated) {
  const what = m.status === 'UNREACHABLE' ? 'does not answer' : `catches up, ${count(m.lag)} behind`;
  return html`<li data-key="m${m.node_id}"><a href="#/cluster">${icon('fail')}<b>Coordinator ${m.node_id}</b>
    <span>${what}. ${tolerated ? '' : 'Until it is back no other may fail.'}</span><em>Show them</em></a></li>`;
}

function attention(s) {
  const causes = new Map();
  for (const p of s.pipelines.filter(isOff)) {
    const cause = p.error || 'no reason known yet';
    if (causes.has(cause)) causes.get(cause).push(p); else causes.set(cause, [p]);
  }
  const rows = [...[...causes].map(trouble), ...s.members.filter(m => m.status !== 'HEALTHY').map(m => absent(m, s.tolerated))];
  return rows.length ? html`<ul class="attention" aria-label="Needs attention">${rows.slice(0, 5)}</ul>` : '';
}

// ---- figures ----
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
    <p>${s.losses.length ? 'and what nobody can count' : 'gaps, refused, no known fate'}</p></div>
  <div><dt>Doubled</dt><dd>${count(s.doubled)}</dd><p>at most: inputs that came again</p></div>
  <div><dt>Rejected</dt><dd>${count(s.rejected)}</dd><p>unreadable, dead letters</p></div></dl>`;

// ---- a loss: the same few phases for 2 pipelines and for 1,000 ----
function phases(n, chosen, done) {
  const half = done[done.length >> 1], last = done.at(-1), list = [['Other workers chosen', 0, chosen], [n === 1 ? 'It runs again' : 'The first runs again', chosen, done[0]]];
  if (n > 3) list.push(['Half of them', done[0], half]);
  if (n > 1) list.push([done.length === n ? `All ${count(n)}` : `${count(done.length)} of ${count(n)}`, n > 3 ? half : done[0], last]);
  return list.filter(phase => phase[2] !== undefined);
}

function failover(story) {
  const n = story.moves.length, done = story.moves.filter(m => m.end).map(m => m.after).sort((a, b) => a - b), late = story.moves.filter(m => !m.end);
  const chosen = new Date(story.moves[0].start) - new Date(story.at), span = Math.max(1, done.at(-1) || 0);
  const who = n === 1 ? story.moves[0].path : done.length === n ? `all ${count(n)} pipelines` : `${count(done.length)} of ${count(n)} pipelines`;
  const bar = ([label, from, to]) => html`<li data-key="${label}"><span>${label}</span>
    <i css="--a:${Math.min(98, 100 * from / span)}%;--b:${Math.max(1.5, 100 * (to - from) / span)}%"></i><b>${to}<small> ms</small></b></li>`;
  return html`<div class="loss" data-key="${story.key}">
    <div class="big">${done.length ? html`<b>${done.at(-1)}</b> ms <span>until ${who} ran again</span>` : html`<b>${count(n)}</b> <span>${n === 1 ? 'pipeline is' : 'pipelines are'} moving</span>`}</div>
    <p><b>${story.worker}</b> was lost at ${clock(story.at, true)}: ${story.why}${story.silent === undefined ? '' : `, ${count(story.silent)} ms after its last sign of life`}</p>
    <ol class="phases">${phases(n, chosen, done).map(bar)}</ol>
    ${late.length && done.length ? html`<p>${icon('wait')} ${late.slice(0, 2).map(m => m.path).join(', ')}${late.length > 2 ? ` and ${late.length - 2} more` : ''} still ${late.length === 1 ? 'waits' : 'wait'}</p>` : ''}</div>`;
}

// ---- the side: who coordinates, the last failover ----
// [icon, word, how far its log is]
export function place(m, term) {
  const isHealthy = m.status === 'HEALTHY', isAway = m.status === 'UNREACHABLE';
  return [isHealthy ? m.is_leader ? 'star' : 'run' : 'fail', m.is_leader ? 'leads' : isHealthy ? 'follows' : isAway ? 'away' : 'catches up',
    m.lag === null || isAway ? '' : m.lag ? `${count(m.lag)} behind` : m.is_leader ? `term ${term}` : 'no lag'];
}

function member(m, term) {
  const [mark, word, lag] = place(m, term);
  return html`<li data-key="${m.node_id}" class="${m.is_leader ? 'leads' : ''} ${m.status === 'HEALTHY' ? '' : 'off'}">
    ${icon(mark)}<b>${m.node_id}</b><span>${word}</span><span class="n">${lag}</span></li>`;
}

function side(s, list) {
  const losses = list.filter(x => x.kind === 'loss' && x.moves.length);
  const slowest = loss => `${loss.worker} ${Math.max(0, ...loss.moves.filter(m => m.end).map(m => m.after))} ms`;
  const before = losses.length > 1 ? html`<p class="before">Before: ${losses.slice(1, 4).map(slowest).join(', ')}</p>` : '';
  return html`<section><h2>Coordinators</h2><ul class="members">${s.members.map(m => member(m, s.term))}</ul>${versions(s) ? html`<p class="before">${versions(s)}</p>` : ''}</section>
    <section><h2>Last failover</h2>${losses.length ? html`${failover(losses[0])}${before}`
      : html`<p class="empty">None so far. When a worker dies, this shows how many milliseconds each of its pipelines stood still.</p>`}</section>`;
}

function news(story) {
  const [head, rest] = tell(story);
  return html`<li data-key="${story.key}" class="${story.tone}"><time>${ago(story.at)}</time><span><b>${head}</b> ${rest}</span></li>`;
}

function top(s) {
  const [tone, head, sub] = verdict(s), first = s.members[0]?.address || location.origin;
  return html`<section class="verdict ${tone}"><h1>${icon({ ok: 'run', warn: 'wait', bad: 'fail', plain: 'skip' }[tone])}${head}</h1><p>${sub}</p></section>
    ${attention(s)}
    ${s.workers.length ? '' : html`<pre class="hint">perun server --worker-id w1 --coordinator ${first}</pre>`}
    ${s.workers.length && !s.pipelines.length ? html`<p class="begin"><a class="button main" href="#/deploy">Write a pipeline</a></p>` : ''}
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
    render($('#now'), html`<h2>Just now <a href="#/events">All events</a></h2><ol class="brief">${list.slice(0, 6).map(news)}</ol>`);
  };
  let due = 0, mustWrite = false, mustDraw = false, hasWritten = false;
  const draw = () => {
    mustDraw = place(state);
    const { classList } = $('#board');
    $('#legend').textContent = classList.contains('many') ? 'only what does not run is drawn' : classList.contains('dense') ? 'a square is a pipeline; the darker, the more inputs a second' : '';
  };
  const next = () => { if (mustWrite || mustDraw) due ||= requestAnimationFrame(frame); };
  const frame = () => {                                     // sentences and many tiles take turns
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
