// What becomes of each input, live, and which condition stops it.
import { html, icon, render, count, clock, plural, $ } from './dom.js';
import { get } from './api.js';

const ASK_MS = 500, KEPT = 400, SHOWN = 60;
export const ICONS = { passed: 'out', held: 'held', filtered: 'no', unrouted: 'skip', rejected: 'fail', failed: 'fail' };

// Of one input: where to it passed, or why it did not.
export const text = t => t.outputs.length ? t.outputs.join(', ') : t.reasons.length ? t.reasons.map(r => `${r.stream}: ${r.text}`).join('; ') : t.why || '';

const row = t => html`<li data-key="${t.serial}" class="${t.fate}"><time>${clock(t.at)}</time>${icon(ICONS[t.fate] || 'skip')}<b>${t.fate || 'unknown'}${text(t) ? ': ' : ''}${text(t)}</b>
  <code title="${t.payload}">${t.topic}  ${t.payload}${t.truncated ? '…' : ''}</code></li>`;

// The same reason a hundred times is one line, with the range of the first value: it shows how near the inputs came.
function ends(list) {
  const rules = new Map();
  for (const { stream, line, rule, field, value } of list.flatMap(t => t.reasons)) {
    const key = `${line} ${stream}: ${rule}`, known = rules.get(key) || { text: `${stream}: ${rule}`, n: 0, line, low: Infinity, high: -Infinity };
    known.n++;
    if (field) Object.assign(known, { field, low: Math.min(known.low, value), high: Math.max(known.high, value) });
    rules.set(key, known);
  }
  return [...rules].sort((a, b) => b[1].n - a[1].n);
}

// `told(ends)`: where inputs end, for the lines of the program. Returns [what stops it, what shows those of one line alone].
export function mount(root, [group, name], told) {
  const path = `/pipelines/${encodeURIComponent(group)}/${encodeURIComponent(name)}/trace`;
  let list = [], serial = 0, only = '', onlyLine = 0, isHeld = false, missed = 0, problem = '', place = { epoch: 0, count: 0 }, timer = 0;
  render(root, html`<header><h2>Inputs, live</h2><span class="end" id="held"></span></header><div class="chips" id="fates"></div>
    <ul class="reasons" id="reasons"></ul><ol class="trace" id="trace" tabindex="0" aria-label="Live inputs, newest first"></ol>`);

  const update = () => {
    const fates = Object.keys(ICONS).map(fate => [fate, list.filter(t => t.fate === fate).length]).filter(([fate, n]) => n || fate === only), rules = ends(list);
    render($('#held', root), html`${isHeld ? `${missed} new` : ''}<button type="button" class="chip" id="hold" aria-pressed="${isHeld}">${isHeld ? 'Go on' : 'Hold'}</button>`);
    render($('#fates', root), html`${[['', list.length], ...fates].map(([fate, n]) => html`<button type="button" class="chip" data-fate="${fate}" aria-pressed="${fate === only}">
      ${fate ? icon(ICONS[fate]) : ''}${fate || 'all'} <b>${count(n)}</b></button>`)}${onlyLine
      ? html`<button type="button" class="chip" id="line" aria-pressed="true" title="Show all lines again">line ${onlyLine}</button>` : ''}`);
    render($('#reasons', root), html`${rules.slice(0, 3).map(([rule, r]) => html`<li data-key="${rule}"><b>${count(r.n)}</b><span>${r.text}${r.field
      ? html`<small>; ${r.field} was ${r.low === r.high ? r.low : `${r.low} to ${r.high}`}</small>` : ''}</span></li>`)}`);
    told(rules.map(([, r]) => r));
    if (isHeld) return;
    const shown = list.filter(t => (!only || t.fate === only) && (!onlyLine || t.reasons.some(r => r.line === onlyLine))).slice(0, SHOWN);
    render($('#trace', root), shown.length ? html`${shown.map(row)}`
      : html`<li><span class="empty">${problem || (list.length ? 'None of the last inputs is.' : 'Waiting for the first input …')}</span></li>`);
  };
  const ask = async () => {
    try {
      const next = `${path}?epoch=${place.epoch}&after=${place.count}`;
      const answer = document.hidden ? null : await get(next);      // who does not look costs nothing
      if (answer) {
        const rest = place.epoch && place.epoch !== answer.epoch && await get(`${next}&ended_on=${place.worker_id}`).catch(() => null);      // it has moved
        const inputs = [...(rest?.epoch === place.epoch ? rest.inputs : []), ...answer.inputs];
        for (const input of inputs) list.unshift({ ...input, serial: ++serial });
        missed += isHeld ? inputs.length : 0;
        list.length = Math.min(list.length, KEPT);
        [problem, place] = ['', answer];
      }
    } catch (e) { problem = e.message; }
    if (!root.isConnected) return;
    update();
    timer = setTimeout(ask, ASK_MS);
  };
  root.onclick = e => {
    const button = e.target.closest('button');
    if (!button) return;
    if (button.id === 'hold') [isHeld, missed] = [!isHeld, 0];
    else if (button.id === 'line') onlyLine = 0;
    else only = button.dataset.fate;
    update();
  };
  ask();
  return [() => clearTimeout(timer), line => { onlyLine = line === onlyLine ? 0 : line; update(); }];
}

export const mark = (n, line) => html`<button type="button" class="count" data-line="${line}"
  title="${plural(n, 'input')} of the last ones went no further. Show them">${count(n)} end here</button>`;
