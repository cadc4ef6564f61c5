// What would these events become, and what do they become now? Nothing is published: a coordinator runs both programs aside.
import { html, icon, plural } from './dom.js';
import { send, stream } from './api.js';
import { ICONS, sentence } from './trace.js';

const TAKEN = 20, TAKE_S = 10;

// A line is a topic, a blank and a payload.
const parse = lines => lines.split('\n').map(l => l.trim()).filter(Boolean).map(l => {
  const [topic] = l.split(/\s/, 1);
  return { topic, payload: l.slice(topic.length).trim() };
});

// The next inputs of a pipeline that runs, as such lines. Those that are shown in part are no use.
export async function live(path, isWanted) {
  const taken = [];
  for await (const [kind, t] of stream(`/pipelines/${path}/trace?for=${TAKE_S}`, new AbortController().signal, 2000 * TAKE_S)) {
    if (kind === 'input' && t.payload === null) throw new Error('This takes the key of an operator: payloads are data.');
    if (kind === 'input' && !t.truncated) taken.push(`${t.topic} ${t.payload.replace(/\s+/g, ' ')}`);
    if (taken.length === TAKEN || !isWanted()) break;
  }
  return taken.join('\n');
}

// [{ topic, payload, now, before }]: lists of results; `before` undefined: no program to compare with.
export async function tried(source, against, lines) {
  const events = parse(lines), answer = events.length ? await send('POST', '/trial', { source, against, events }) : null;
  const of = (run, i) => run?.valid ? run.results.filter(r => r.message === i) : undefined;
  return events.map((event, i) => ({ ...event, now: of(answer.after, i) || [], before: of(answer.before, i) }));
}

// A payload is told only if it is another one than came in.
const one = (r, payload) => `${sentence(r)}${r.payloads.filter(p => p !== payload).map(p => ` ${p}`)}`;
const all = (list, payload) => list.map(r => one(r, payload)).join('; ');
const end = list => JSON.stringify(list.map(r => [r.fate, r.outputs, r.payloads]));
const isOther = t => t.before !== undefined && end(t.before) !== end(t.now);

export function sum(list) {
  const other = list.filter(isOther).length;
  return !list.length ? 'with events of your own' : !list.some(t => t.before) ? plural(list.length, 'event')
    : other ? `${other} of ${plural(list.length, 'event')} ${other === 1 ? 'ends' : 'end'} otherwise than now` : `${plural(list.length, 'event')}, as now`;
}

export const rows = list => html`<ol class="trace tried" tabindex="0" aria-label="What becomes of the events">${list.toSorted((a, b) => isOther(b) - isOther(a)).map(t => html`
  <li class="${isOther(t) ? 'other' : ''} fate-${t.now[0]?.fate}">${icon(ICONS[t.now[0]?.fate] || 'skip')}<b>${all(t.now, t.payload)}</b>
  ${isOther(t) ? html`<em>now: ${all(t.before, t.payload)}</em>` : ''}<code title="${t.payload}">${t.topic}  ${t.payload}</code></li>`)}</ol>`;
