// Tests events against the edited program and compares the results with the deployed program. A coordinator runs both
// programs in isolation, so nothing is published.
import { html, icon, plural } from './dom.js';
import { send } from './api.js';
import { ICONS, describeOutcome } from './trace.js';

// Each line contains a topic, a space and a payload. Either part may be written as a backslash followed by a JSON
// string, as in \"hall 2/oven".
const QUOTED = /^\\("(?:[^"\\\0-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*")/;
const quoted = text => `\\${JSON.stringify(text)}`;
const parse = lines =>
  lines
    .split('\n')
    .map(l => l.trim())
    .filter(Boolean)
    .map(l => {
      const [head, topic] = QUOTED.exec(l) || l.split(/\s/, 1),
        rest = l.slice(head.length).trim(),
        [whole, payload] = QUOTED.exec(rest) || [];
      return { topic: topic ? JSON.parse(topic) : head, payload: whole === rest ? JSON.parse(payload) : rest };
    });
const line = ({ topic, payload }) =>
  `${/\s|^\\/.test(topic) ? quoted(topic) : topic} ${/[\r\n]|^[\s\\]|\s$/.test(payload) ? quoted(payload) : payload}`;

// Runs a test. `events` is a list of events, or "live" to capture real inputs. Returns [{ topic, payload, now, before
// }], where `now` and `before` are the results of the edited and the deployed program. `before` is undefined if there
// is no program to compare with.
async function run(source, against, events) {
  const { after, before, live } = await send('POST', '/trial', { source, against, events });
  if (live && !live.events.length) {
    throw new Error(
      live.too_long
        ? `${plural(live.too_long, 'input')} exceeded the capture size limit. Paste an event instead.`
        : 'No input arrived within 4 s. Try again, or paste an event.',
    );
  }
  const of = (program, i) => (program?.valid ? program.results.filter(r => r.message === i) : undefined);
  return (live?.events || events).map((event, i) => ({ ...event, now: of(after, i) || [], before: of(before, i) }));
}
export const testEvents = async (source, against, lines) => (lines.trim() ? run(source, against, parse(lines)) : []);
// Captures the next inputs of the running pipeline and returns them as "topic payload" lines.
export const captureInputs = async (source, against) => (await run(source, against, 'live')).map(line).join('\n');

// Describes one result. An output payload is shown only if it differs from the input.
const describeResult = (r, payload) =>
  `${describeOutcome(r)}${r.payloads.filter(p => p !== payload).map(p => ` ${p}`)}`;
const describeResults = (list, payload) => list.map(r => describeResult(r, payload)).join('; ');
const resultKey = list => JSON.stringify(list.map(r => [r.outcome, r.outputs, r.payloads]));
const isDifferent = t => t.before !== undefined && resultKey(t.before) !== resultKey(t.now);

export function summarize(list) {
  const different = list.filter(isDifferent).length;
  return !list.length
    ? 'enter sample events'
    : !list.some(t => t.before)
      ? plural(list.length, 'event')
      : different
        ? `${different} of ${plural(list.length, 'event')} ${different === 1 ? 'has' : 'have'} a different outcome`
        : `${plural(list.length, 'event')}, outcomes unchanged`;
}

export const rows = list =>
  html`<ol class="trace tried" tabindex="0" aria-label="Test results">${list
    .toSorted((a, b) => isDifferent(b) - isDifferent(a))
    .map(
      t => html`
  <li class="${isDifferent(t) ? 'other' : ''} outcome-${t.now[0]?.outcome}">${icon(
    ICONS[t.now[0]?.outcome] || 'skip',
  )}<b>${describeResults(t.now, t.payload)}</b>
  ${isDifferent(t) ? html`<em>Deployed version: ${describeResults(t.before, t.payload)}</em>` : ''}<code
  title="${t.payload}">${t.topic}  ${t.payload}</code></li>`,
    )}</ol>`;
