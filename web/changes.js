// What differs between two contents of a group, in the words of `perun diff`.
import { html, plural } from './dom.js';
import { baseOf } from './store.js';

// [' ' | '-' | '+', line]: longest common subsequence (Hunt and McIlroy 1976), in time n * m: fine for the 64 KiB a program may have.
export function diff(before, after) {
  const a = before.split('\n'), b = after.split('\n'), head = [], tail = [];
  while (a.length && b.length && a[0] === b[0]) { head.push([' ', a.shift()]); b.shift(); }
  while (a.length && b.length && a.at(-1) === b.at(-1)) { tail.unshift([' ', a.pop()]); b.pop(); }
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  }
  for (let i = 0, j = 0; i < a.length || j < b.length;) {
    if (i < a.length && j < b.length && a[i] === b[j]) { head.push([' ', a[i++]]); j++; }
    else if (i < a.length && (j >= b.length || common[i + 1][j] >= common[i][j + 1])) head.push(['-', a[i++]]);
    else head.push(['+', b[j++]]);
  }
  return [...head, ...tail];
}

// A line without the words at its ends that the other one has, too: [before, what differs, behind].
function within(text, other) {
  const [a, b] = [text, other].map(t => t.match(/[\p{L}\p{N}_]+|[^]/gu) || []), most = Math.min(a.length, b.length);
  let head = 0, tail = 0;
  while (head < most && a[head] === b[head]) head++;
  while (tail < most - head && a.at(-1 - tail) === b.at(-1 - tail)) tail++;
  return [a.slice(0, head), a.slice(head, a.length - tail), a.slice(a.length - tail)].map(words => words.join(''));
}

// Index of a line -> the one that takes its place, or whose place it takes: of as many that go as come.
function partners(lines) {
  const found = new Map();
  for (const { 1: gone, 2: come, index } of lines.map(l => l[0]).join('').matchAll(/(-+)(\+*)/g)) {
    const n = gone.length === come.length ? gone.length : 0;
    for (let i = index; i < index + n; i++) found.set(i, lines[i + n][1]).set(i + n, lines[i][1]);
  }
  return found;
}

function marked(text, other) {
  const [before, differs, behind] = other === undefined ? [text, '', ''] : within(text, other);
  return differs && (before || behind) ? html`${before}<mark>${differs}</mark>${behind}` : text;
}

// Changed lines with one neighbour.
function near(all) {
  const lines = all.at(-1)[1] === '' && all.at(-1)[0] === ' ' ? all.slice(0, -1) : all;              // behind the last end of line is nothing
  const isNear = i => lines.slice(Math.max(0, i - 1), i + 2).some(l => l[0] !== ' '), others = partners(lines);
  return html`<div class="diff" tabindex="0" role="group" aria-label="Changed lines">${lines.map(([k, text], i) => isNear(i)
    ? html`<div class="${{ '+': 'add', '-': 'del', ' ': '' }[k]}">${k} ${marked(text, others.get(i))}</div>` : isNear(i - 1) && i ? html`<div class="gap">…</div>` : '')}</div>`;
}

// What is not said, null, empty, and one replica, or none, are one and the same.
const said = v => (typeof v === 'number' ? v <= 1 : !v || (typeof v === 'object' && !Object.keys(v).length)) ? undefined : v;
const settings = (a, b, names) => names.map(name => [name, JSON.stringify(said(a[name])), JSON.stringify(said(b[name]))]).filter(([, x, y]) => x !== y)
  .map(([name, x = 'none', y = 'none']) => `${name}: ${x} -> ${y}`);

// [{ name, what: new | changes | gone, lines, settings }], and what concerns the whole group without a name. `before` null: there was no group.
export function changes(before, after) {
  const was = before?.pipelines || [], list = [];
  for (const now of after.pipelines) {
    const old = was.find(p => p.name === now.name);
    const lines = diff(old?.source ?? '', now.source), set = settings(old || {}, now, ['worker_affinity', 'worker_selector', 'replicas', 'partition_key', 'state']);
    if (!old) list.push({ name: now.name, what: 'new', lines: lines.filter(l => l[0] === '+'), settings: set });
    else if (set.length || lines.some(l => l[0] !== ' ')) list.push({ name: now.name, what: 'changes', lines, settings: set });
  }
  for (const old of was) if (!after.pipelines.some(p => p.name === old.name)) list.push({ name: old.name, what: 'gone', lines: [], settings: [] });
  const whole = before ? settings(before, after, ['routes', 'dead_letter']) : [];
  if (whole.length) list.push({ name: '', what: 'changes', lines: [], settings: whole });
  return list;
}

export const told = c => html`${c.name ? html`Pipeline <b>${c.name}</b>: ` : 'The group: '}${c.what}`;

// ---- what a change does is said by the coordinator: `plan` is its dry run ----
export const isTouched = c => Boolean(c.change || c.restarts);
export const placed = (plan, name) => plan.placements.filter(p => baseOf(p.pipeline_name) === name);

// Of one of `plan.pipelines`. `homes(name)`: the workers that run it now.
export function effect(c, plan, homes) {
  const from = homes(c.name), to = [...new Set(placed(plan, c.name).map(p => p.worker_id || 'no worker'))].join(', ');
  const where = !c.restarts ? 'goes on as it runs' : to === 'no worker' ? 'waits for a worker that fits'
    : c.moves ? `moves from ${from} to ${to}` : `starts anew on ${to}`;
  const kept = !c.has_state ? '' : c.keeps_state ? '; its streams keep what they remember' : '; something that it remembers is lost';
  return told({ name: c.name, what: ['new', 'gone'].includes(c.change) ? c.change : `changes, and ${where}${kept}` });
}

export const details = c => html`${c.settings.map(text => html`<p class="why"><code>${text}</code></p>`)}${c.lines.some(l => l[0] !== ' ') ? near(c.lines) : ''}`;

// Who is not touched: it is what people ask first.
export function rest(plan) {
  const n = plan.pipelines.filter(c => !isTouched(c)).length;
  return n ? `${plural(n, 'other pipeline')} ${n === 1 ? 'is' : 'are'} not touched.` : '';
}
