// What would these events become, and what do they become now? Nothing is published: a coordinator runs both programs aside.
import { html, icon, plural } from './dom.js';
import { send } from './api.js';
import { ICONS, sentence } from './trace.js';

// A line is a topic, a blank and a payload. Either may be a string as JSON writes it, behind a backslash: \"hall 2/oven".
const QUOTED = /^\\("(?:[^"\\\0-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*")/;
const quoted = text => `\\${JSON.stringify(text)}`;
const parse = lines => lines.split('\n').map(l => l.trim()).filter(Boolean).map(l => {
  const [head, topic] = QUOTED.exec(l) || l.split(/\s/, 1), rest = l.slice(head.length).trim(), [whole, payload] = QUOTED.exec(rest) || [];
  return { topic: topic ? JSON.parse(topic) : head, payload: whole === rest ? JSON.parse(payload) : rest };
});
const line = ({ topic, payload }) =>
  `${/\s|^\\/.test(topic) ? quoted(topic) : topic} ${/[\r\n]|^[\s\\]|\s$/.test(payload) ? quoted(payload) : payload}`;

// `events`: a list, or "live". Returns [{ topic, payload, now, before }] with lists of results; `before` undefined: no program to compare with.
async function run(source, against, events) {
  const { after, before, live } = await send('POST', '/trial', { source, against, events });
  if (live && !live.events.length) {
    throw new Error(live.too_long ? `${plural(live.too_long, 'input')} came, too long to be taken. Paste one.` : 'No input came within 4 s. Try again, or paste one.');
  }
  const of = (program, i) => program?.valid ? program.results.filter(r => r.message === i) : undefined;
  return (live?.events || events).map((event, i) => ({ ...event, now: of(after, i) || [], before: of(before, i) }));
}
export const tried = async (source, against, lines) => (lines.trim() ? run(source, against, parse(lines)) : []);
// The next inputs of the pipeline that runs, as such lines.
export const live = async (source, against) => (await run(source, against, 'live')).map(line).join('\n');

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
