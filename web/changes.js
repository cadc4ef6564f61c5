// What differs between two contents of a group, in the words of `perun diff`.
import { html, plural } from './dom.js';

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

// Changed lines with one neighbour.
function near(all) {
  const lines = all.at(-1)[1] === '' && all.at(-1)[0] === ' ' ? all.slice(0, -1) : all;              // behind the last end of line is nothing
  const isNear = i => lines.slice(Math.max(0, i - 1), i + 2).some(l => l[0] !== ' ');
  return html`<div class="diff" tabindex="0" role="group" aria-label="Changed lines">${lines.map(([k, text], i) => isNear(i)
    ? html`<div class="${{ '+': 'add', '-': 'del', ' ': '' }[k]}">${k} ${text}</div>` : isNear(i - 1) && i ? html`<div class="gap">…</div>` : '')}</div>`;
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

// `homes(name)`: the workers that run it now; without it nothing is said of what starts anew.
export const told = (c, homes) => html`${c.name ? html`Pipeline <b>${c.name}</b>: ` : 'The group: '}${c.what}${
  homes && c.name && c.what === 'changes' ? `, and starts anew${c.settings.some(s => /^worker_/.test(s)) ? ', perhaps on another worker' : ` on ${homes(c.name)}`}` : ''}`;

export const details = c => html`${c.settings.map(text => html`<p class="why"><code>${text}</code></p>`)}${c.lines.some(l => l[0] !== ' ') ? near(c.lines) : ''}`;

// Who is not touched: it is what people ask first.
export function rest(spec, list) {
  const n = spec.pipelines.filter(p => !list.some(c => c.name === p.name)).length;
  return n ? `${plural(n, 'other pipeline')} ${n === 1 ? 'is' : 'are'} not touched.` : '';
}
