// Live trace panel. Shows the outcome of each input and the conditions that filter inputs out.
import { html, icon, render, count, clock, plural, now, segments, $ } from './dom.js';
import { follow } from './api.js';
import { baseOf, onWorker } from './store.js';

const BUFFERED_MAX = 400,
  SHOWN_MAX = 60,
  RULES_MAX = 100;
export const ICONS = { out: 'out', filtered: 'no', skip: 'skip', buffered: 'held', rejected: 'fail', failed: 'fail' };

// Outcome labels, matching the output of `perun trace`.
const outcomeLabel = outcome => (outcome === 'skip' ? 'unmatched' : outcome || 'unknown');
export const describeOutcome = t => `${outcomeLabel(t.outcome)}${t.text ? `: ${t.text}` : ''}`;
const describeDelivery = d =>
  `Result of ${d.stream}${d.topic ? ` for ${d.topic}` : ''}: ${d.status.replace('_', ' ')}` +
  (d.response ? ` (${d.response})` : '');
const moved = m =>
  m.why === 'restarted'
    ? `Restarted${onWorker(m.worker_id)}, version ${m.version}`
    : `${m.why === 'lost' ? `${m.from} was lost` : `Moved from ${m.from}`}. Resumed on ${m.worker_id}${
        m.after_ms === null ? '' : ` after ${m.after_ms} ms`
      }`;

// Renders one trace entry. The payload is absent for users with the viewer role.
const row = t =>
  t.note
    ? html`<li data-key="${t.serial}"><time>${clock(t.at)}</time>${icon(t.icon)}<b>${t.note}</b></li>`
    : html`<li data-key="${t.serial}"
      class="outcome-${t.outcome}"><time>${clock(t.at)}</time>${icon(
        ICONS[t.outcome] || 'skip',
      )}<b>${describeOutcome(t)}</b>
  <code title="${t.payload}">${t.topic}  ${t.decoded ?? t.payload}${t.truncated ? '…' : ''}</code></li>`;

// Merges identical filter reasons into one entry. The entry tracks the range of the first field's values, which shows
// how close the inputs came to matching.
function add(rules, { operator, text, count: n, field, low, high }) {
  const key = `${operator} ${text}`,
    known = rules.get(key) || { key, text, n: 0, line: operator, low: Infinity, high: -Infinity };
  known.n += n;
  if (typeof low === 'number')
    Object.assign(known, { field, low: Math.min(known.low, low), high: Math.max(known.high, high) });
  if (rules.size < RULES_MAX) rules.set(key, known);
}

const reason = r =>
  html`<li data-key="${r.key}"><b>${count(r.n)}</b><span>${r.text}${
    r.field ? html`<small>; ${r.field} was ${r.low === r.high ? r.low : `${r.low} to ${r.high}`}</small>` : ''
  }</span></li>`;

// Mounts the panel. `onReasons` receives the number of inputs stopped by each condition, with its program line. Returns
// [a function that stops the trace, a function that toggles filtering by line].
export function mount(root, [group, name], onReasons) {
  const list = [],
    rules = new Map(),
    problems = new Map(); // By replica number. A problem of the whole trace has the key undefined.
  let serial = 0,
    outcomes = {},
    topic = '',
    stopFollowing = null,
    drawn = [],
    all = 0,
    outcomeFilter = '',
    lineFilter = 0,
    isPaused = false,
    frameId = 0;
  render(
    root,
    html`<header><h2>Live inputs</h2><span class="end"><input id="topic-filter" type="search" spellcheck="false"
      autocapitalize="off" placeholder="Topic filter, then Enter" aria-label="Topic filter, such as ovens/7/#"
      title="+ matches one level, and # matches all remaining levels"><span class="end" id="holding"></span></span></header>
      <div class="chips" id="outcomes"></div>
    <ul class="reasons" id="reasons"></ul>
    <ol class="trace" id="trace" tabindex="0" aria-label="Live inputs, newest first"></ol>`,
  );
  const rows = $('#trace', root),
    field = $('#topic-filter', root);

  const update = () => {
    const seen = Object.keys(ICONS)
        .filter(outcome => outcomes[outcome])
        .map(outcome => [outcome, outcomes[outcome]]),
      sortedRules = [...rules.values()].sort((a, b) => b.n - a.n);
    // Freeze the list and its position while the pointer is over it.
    const isHovered = drawn.length && rows.matches(':hover');
    if (!isPaused && !isHovered) drawn = [...list];
    const missed = serial - (drawn[0]?.serial || 0);
    render(
      $('#holding', root),
      html`${missed ? `${missed} new` : ''}<button type="button" class="chip" id="hold" aria-pressed="${isPaused}">${
        isPaused ? 'Unfreeze' : 'Freeze'
      }</button>`,
    );
    render(
      $('#outcomes', root),
      html`${[['', all], ...seen].map(
        ([outcome, n]) => html`<button type="button" class="chip" data-outcome="${outcome}"
          aria-pressed="${outcome === outcomeFilter}">
      ${outcome ? icon(ICONS[outcome]) : ''}${outcome ? outcomeLabel(outcome) : 'all'} <b>${count(n)}</b></button>`,
      )}${
        lineFilter
          ? html`<button type="button" class="chip" id="line" aria-pressed="true" title="Clear the line filter">line
            ${lineFilter}</button>`
          : ''
      }`,
    );
    render(
      $('#reasons', root),
      html`${sortedRules.slice(0, isHovered ? $('#reasons', root).childElementCount : 3).map(reason)}`,
    );
    onReasons(sortedRules);
    const isAt = t => t.operator === lineFilter || t.reasons?.some(r => r.line === lineFilter);
    const shown = drawn
      .filter(t => (!outcomeFilter || t.outcome === outcomeFilter) && (!lineFilter || isAt(t)))
      .slice(0, SHOWN_MAX);
    const waiting = `Waiting for the first input ${topic ? `on ${topic} ` : ''}…`,
      hint = /^$|#$/.test(topic) ? '' : ' To include lower levels, end the filter with /#.',
      [problem] = problems.values(),
      empty = problem || (shown.length ? '' : drawn.length ? 'No recent inputs match the filter.' : waiting + hint);
    render(
      rows,
      html`${empty ? html`<li data-key="none"><span class="empty">${empty}</span></li>` : ''}${shown.map(row)}`,
    );
  };
  const scheduleUpdate = () => {
    frameId ||= requestAnimationFrame(() => {
      frameId = 0;
      update();
    });
  };
  const put = t => {
    list.unshift({ at: now(), ...t, serial: ++serial });
    list.length = Math.min(list.length, BUFFERED_MAX);
  };
  const running = ({ replica }) => {
    problems.delete(undefined);
    problems.delete(replica);
  };
  const on = {
    running,
    input: put,
    reasons: sum => {
      all += sum.inputs;
      for (const [outcome, n] of Object.entries(sum.outcomes)) outcomes[outcome] = (outcomes[outcome] || 0) + n;
      for (const r of sum.reasons) add(rules, r);
    },
    moved: m => {
      running(m);
      put({ icon: 'move', note: moved(m) });
    },
    waiting: ({ replica, text }) =>
      problems.set(replica, `${group}/${replica === undefined ? name : `${baseOf(name)}#${replica}`}: ${text}`),
    end: () => problems.clear(),
    delivery: d => {
      // An input's own entry already shows the outputs that were delivered without a problem.
      if (d.cause === 'timer' || d.status === 'refused')
        put({ at: d.at, icon: d.status === 'refused' ? 'fail' : 'out', note: describeDelivery(d) });
    },
    error: text => problems.set(undefined, text),
  };
  // The worker applies the topic filter before it samples. Any replica may receive the topic, so all are traced.
  const start = () => {
    topic = field.value.trim();
    stopFollowing?.();
    [list.length, drawn, serial, all, outcomes, outcomeFilter, isPaused] = [0, [], 0, 0, {}, '', false];
    rules.clear();
    problems.clear();
    problems.set(undefined, 'Connecting to the worker …');
    const path = topic
      ? `${segments(group, baseOf(name))}/trace?topic=${encodeURIComponent(topic)}`
      : `${segments(group, name)}/trace`;
    stopFollowing = follow(`/pipelines/${path}`, on, scheduleUpdate);
    scheduleUpdate();
  };
  field.onchange = () => field.value.trim() !== topic && start();
  field.oninput = () => !field.value && field.onchange();
  root.onclick = e => {
    const button = e.target.closest('button');
    if (!button) return;
    if (button.id === 'hold') isPaused = !isPaused;
    else if (button.id === 'line') lineFilter = 0;
    else outcomeFilter = button.dataset.outcome;
    update();
  };
  rows.onpointerleave = scheduleUpdate;
  start();
  const stop = () => {
    stopFollowing();
    cancelAnimationFrame(frameId);
  };
  return [
    stop,
    line => {
      lineFilter = line === lineFilter ? 0 : line;
      update();
    },
  ];
}

export const stoppedButton = (n, line) => html`<button type="button" class="count" data-line="${line}"
  title="${plural(n, 'traced input')} stopped at this line. Click to filter the trace.">${count(n)} stopped
  here</button>`;
