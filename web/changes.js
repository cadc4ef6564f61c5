// Compares two versions of a pipeline group and describes the differences, like `perun diff`.
import { html, plural } from './dom.js';
import { baseOf, onWorker } from './store.js';

// Returns a line diff as a list of [' ' | '-' | '+', line], based on the longest common subsequence (Hunt and McIlroy,
// 1976). It takes O(n * m) time, which is acceptable because programs are limited to 64 KiB.
export function diff(before, after) {
  const a = before.split('\n'),
    b = after.split('\n'),
    head = [],
    tail = [];
  while (a.length && b.length && a[0] === b[0]) {
    head.push([' ', a.shift()]);
    b.shift();
  }
  while (a.length && b.length && a.at(-1) === b.at(-1)) {
    tail.unshift([' ', a.pop()]);
    b.pop();
  }
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--)
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  }
  for (let i = 0, j = 0; i < a.length || j < b.length; ) {
    if (i < a.length && j < b.length && a[i] === b[j]) {
      head.push([' ', a[i++]]);
      j++;
    } else if (i < a.length && (j >= b.length || common[i + 1][j] >= common[i][j + 1])) head.push(['-', a[i++]]);
    else head.push(['+', b[j++]]);
  }
  return [...head, ...tail];
}

// Compares `text` with `other` word by word and splits it into [common prefix, changed part, common suffix].
function splitChange(text, other) {
  const [a, b] = [text, other].map(t => t.match(/[\p{L}\p{N}_]+|[^]/gu) || []),
    limit = Math.min(a.length, b.length);
  let head = 0,
    tail = 0;
  while (head < limit && a[head] === b[head]) head++;
  while (tail < limit - head && a.at(-1 - tail) === b.at(-1 - tail)) tail++;
  return [a.slice(0, head), a.slice(head, a.length - tail), a.slice(a.length - tail)].map(words => words.join(''));
}

// Pairs removed lines with the added lines that replace them, in hunks that have equally many of both. Returns a map
// from a line's index to the text of its counterpart.
function pairLines(lines) {
  const found = new Map();
  for (const { 1: removed, 2: added, index } of lines
    .map(l => l[0])
    .join('')
    .matchAll(/(-+)(\+*)/g)) {
    const n = removed.length === added.length ? removed.length : 0;
    for (let i = index; i < index + n; i++) found.set(i, lines[i + n][1]).set(i + n, lines[i][1]);
  }
  return found;
}

function highlightChange(text, other) {
  const [before, changed, after] = other === undefined ? [text, '', ''] : splitChange(text, other);
  return changed && (before || after) ? html`${before}<mark>${changed}</mark>${after}` : text;
}

// Renders the changed lines with one line of context.
function renderDiff(all) {
  // Drop the empty line after the final newline.
  const lines = all.at(-1)[1] === '' && all.at(-1)[0] === ' ' ? all.slice(0, -1) : all;
  const isNear = i => lines.slice(Math.max(0, i - 1), i + 2).some(l => l[0] !== ' '),
    others = pairLines(lines);
  return html`<div class="diff" tabindex="0" role="group" aria-label="Changed lines">${lines.map(([k, text], i) =>
    isNear(i)
      ? html`<div class="${{ '+': 'add', '-': 'del', ' ': '' }[k]}">${k} ${highlightChange(text, others.get(i))}</div>`
      : isNear(i - 1) && i
        ? html`<div class="gap">…</div>`
        : '',
  )}</div>`;
}

// Maps all forms of a default setting (missing, null, empty, or a replica count of 0 or 1) to undefined.
const normalizeSetting = v =>
  (typeof v === 'number' ? v <= 1 : !v || (typeof v === 'object' && !Object.keys(v).length)) ? undefined : v;
const settings = (a, b, names) =>
  names
    .map(name => [name, JSON.stringify(normalizeSetting(a[name])), JSON.stringify(normalizeSetting(b[name]))])
    .filter(([, x, y]) => x !== y)
    .map(([name, x = 'none', y = 'none']) => `${name}: ${x} -> ${y}`);

// Returns [{ name, what: 'added' | 'changed' | 'removed', lines, settings }] for the pipelines that differ. An entry
// with an empty name holds group-level changes. `before` is null for a new group.
export function changes(before, after) {
  const oldPipelines = before?.pipelines || [],
    list = [];
  for (const now of after.pipelines) {
    const old = oldPipelines.find(p => p.name === now.name);
    const lines = diff(old?.source ?? '', now.source),
      set = settings(old || {}, now, ['worker_affinity', 'worker_selector', 'replicas', 'partition_key', 'shards', 'state',
                                      'buffer', 'on_full', 'history', 'feed', 'rule']);
    if (!old) list.push({ name: now.name, what: 'added', lines: lines.filter(l => l[0] === '+'), settings: set });
    else if (set.length || lines.some(l => l[0] !== ' '))
      list.push({ name: now.name, what: 'changed', lines, settings: set });
  }
  for (const old of oldPipelines)
    if (!after.pipelines.some(p => p.name === old.name))
      list.push({ name: old.name, what: 'removed', lines: [], settings: [] });
  const groupSettings = before ? settings(before, after, ['routes', 'dead_letter']) : [];
  if (groupSettings.length) list.push({ name: '', what: 'changed', lines: [], settings: groupSettings });
  return list;
}

export const describeChange = c => html`${c.name ? html`Pipeline <b>${c.name}</b>: ` : 'Group settings: '}${c.what}`;

// ---- Effects of a change, based on the coordinator's dry run (`plan`) ----
export const isAffected = c => Boolean(c.change || c.restarts);
export const placementsOf = (plan, name) => plan.placements.filter(p => baseOf(p.pipeline_name) === name);

// Describes the effect on `c`, an entry of `plan.pipelines`. `workersOf(name)` returns the pipeline's current workers.
export function describeEffect(c, plan, workersOf) {
  const from = workersOf(c.name),
    to = [...new Set(placementsOf(plan, c.name).map(p => p.worker_id || 'no worker'))].join(', ');
  const where = !c.restarts
    ? 'will keep running'
    : to === 'no worker'
      ? 'will wait for an eligible worker'
      : c.moves
        ? `will move from ${from} to ${to}`
        : `will restart${onWorker(to)}`;
  const stateNote = !c.has_state
    ? ''
    : c.keeps_state
      ? '. Its state will be preserved'
      : '. Some or all of its state will be reset';
  return describeChange({
    name: c.name,
    what: { new: 'added', gone: 'removed' }[c.change] || `changed and ${where}${stateNote}`,
  });
}

export const listLosses = pipelines => pipelines.flatMap(c => (c.state_losses || []).map(text => [c.name, text]));

// Lists the state that the change discards in `pipelines`, entries of `plan.pipelines`. Returns '' if there is none.
export function describeLosses(pipelines) {
  const losses = listLosses(pipelines).map(
    ([name, text]) => html`<li>Pipeline <b>${name}</b>: ${text.replaceAll('`', '')}</li>`,
  );
  return losses.length
    ? html`<p class="bad">This change discards state. A rollback cannot restore it.</p><ul id="losses">${losses}</ul>`
    : '';
}

// Names the entries of `plan.pipelines` that need the parameter `allow_duplicates`. Returns '' if there is none.
export function describeDuplicates(pipelines) {
  const names = pipelines.filter(c => c.may_duplicate).map(c => c.name);
  return names.length
    ? html`<p class="bad" id="duplicates">The shards or broker sessions of <b>${names.join(', ')}</b> change, so
        messages may be processed twice.</p>`
    : '';
}

export const details = c =>
  html`${c.settings.map(text => html`<p class="why"><code>${text}</code></p>`)}${
    c.lines.some(l => l[0] !== ' ') ? renderDiff(c.lines) : ''
  }`;

// Returns a sentence with the number of pipelines that the change does not affect.
export function describeUnaffected(plan) {
  const n = plan.pipelines.filter(c => !isAffected(c)).length;
  return n ? `${plural(n, 'other pipeline')} ${n === 1 ? 'is' : 'are'} not affected.` : '';
}
