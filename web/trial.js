// Tests events against the edited program and compares the results with the deployed program. A coordinator runs both
// programs in isolation, so nothing is published.
import { html, icon, plural, display } from './dom.js';
import { send } from './api.js';
import { ICONS, describeOutcome } from './trace.js';

// Each line contains a topic, a space and a payload. Either part may be written as a backslash followed by a JSON
// string, as in \"hall 2/oven". As in an event file, a line may start with a time such as @5m, and the topic with ">".
// The topic may be followed by +retained and by +headers with a JSON object.
const PREFIX = /^(?:@(\d+(?:\.\d+)?)(ms|[smhd])\s+)?>?/,
  UNIT_MS = { ms: 1, s: 1000, m: 60000, h: 3600000, d: 86400000 },
  METADATA = /^\s*(\+retained\b)?\s*(?:\+headers(\{(?:"(?:[^"\\]|\\.)*"|[^"}])*\}))?/;
const QUOTED = /^\\("(?:[^"\\\0-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*")/;
const quoted = text => `\\${JSON.stringify(text)}`;

function parseLine(text) {
  const [prefix, amount, unit] = PREFIX.exec(text),
    message = text.slice(prefix.length),
    [head, topic] = QUOTED.exec(message) || message.split(/\s/, 1),
    [metadata, retained, headers] = METADATA.exec(message.slice(head.length)),
    rest = message.slice(head.length + metadata.length).trim(),
    [whole, payload] = QUOTED.exec(rest) || [];
  return {
    topic: topic ? JSON.parse(topic) : head,
    payload: whole === rest ? JSON.parse(payload) : rest,
    retained: Boolean(retained),
    headers,
    ...(unit && { after_ms: Math.round(amount * UNIT_MS[unit]) }),
  };
}
const parse = lines =>
  lines
    .split('\n')
    .map(l => l.trim())
    .filter(l => l && !l.startsWith('#'))
    .map(parseLine);

function formatLine({ topic, payload, retained, headers, after_ms: afterMs }) {
  const time = afterMs === undefined ? '' : `@${(afterMs / 1000).toFixed(3)}s `,
    metadata = `${retained ? '+retained ' : ''}${headers ? `+headers${display(headers)} ` : ''}`,
    text = /[\r\n]|^[\s\\+]|\s$/.test(payload) ? quoted(payload) : payload;
  return `${time}${/\s|^[\\@>]/.test(topic) ? quoted(topic) : topic} ${metadata}${text}`;
}
export const formatEvents = events => events.map(formatLine).join('\n');

export const NO_RESULTS = { list: [], timerOutputs: [], haveTimersChanged: false };

// Runs `program`, which is { source, files, against }. `events` is a list of events, or "live" to capture real inputs.
// Returns an object like NO_RESULTS. Its `list` contains { topic, payload, now, before, haveOutputsChanged }, where
// `now` and `before` are the results of the edited and the deployed program. `before` is undefined if there is no
// program to compare with.
async function run(program, events) {
  const { after, before, differences, live } = await send('POST', '/trial', { ...program, events });
  if (live && !live.events.length) {
    throw new Error(
      live.too_long
        ? `${plural(live.too_long, 'input')} exceeded the capture size limit. Paste an event instead.`
        : 'No input arrived within 4 s. Try again, or paste an event.',
    );
  }
  const of = (program, i) => (program?.valid ? program.results.filter(r => r.message === i) : undefined);
  return {
    list: (live?.events || events).map((event, i) => ({
      ...event,
      now: of(after, i) || [],
      before: of(before, i),
      haveOutputsChanged: differences?.messages.includes(i),
    })),
    timerOutputs: after.timer_outputs,
    haveTimersChanged: differences?.timers,
  };
}
export const testEvents = async (program, lines) => (parse(lines).length ? run(program, parse(lines)) : NO_RESULTS);
// Captures the next inputs of the running pipeline.
export const captureInputs = async program => (await run(program, 'live')).list;

// Describes one result. An output payload is shown only if it differs from the input.
const describeResult = (r, payload) =>
  `${describeOutcome(r)}${r.payloads.filter(p => p !== payload).map(p => ` ${p}`)}`;
const describeResults = (list, payload) => list.map(r => describeResult(r, payload)).join('; ');
const outcomes = list => list.map(r => r.outcome).join();
const isDifferent = t => t.before !== undefined && (t.haveOutputsChanged || outcomes(t.before) !== outcomes(t.now));

export function summarize({ list, timerOutputs, haveTimersChanged }) {
  if (!list.length) return 'enter sample events';
  const events = plural(list.length, 'event'),
    different = list.filter(isDifferent).length,
    outputs = list.flatMap(t => t.now.flatMap(r => r.payloads)).length + timerOutputs.length;
  if (!list.some(t => t.before)) return `${events}, ${plural(outputs, 'output')}`;
  if (different) return `${different} of ${events} ${different === 1 ? 'has' : 'have'} a different outcome`;
  return `${events}, ${haveTimersChanged ? 'different window or timer results' : 'outcomes unchanged'}`;
}

const timerRow = o => html`<li class="outcome-out timer">${icon('out')}
  <b>window or timer result: ${o.topic || o.stream}</b><code>${o.payload}</code></li>`;

const lacksBirth = t => t.now.some(r => r.text?.includes('no birth message'));
const BIRTH_NOTE = html`<p class="why">These messages use unknown Sparkplug aliases.
  Add the node's NBIRTH and DBIRTH messages before its data, or capture the inputs of a deployed pipeline.</p>`;

export const rows = ({ list, timerOutputs }) =>
  html`${list.some(lacksBirth) ? BIRTH_NOTE : ''}<ol class="trace tried" tabindex="0" aria-label="Test results">${timerOutputs.map(timerRow)}${list
    .toSorted((a, b) => isDifferent(b) - isDifferent(a))
    .map(
      t => html`
  <li class="${isDifferent(t) ? 'other' : ''} outcome-${t.now[0]?.outcome}">${icon(
    ICONS[t.now[0]?.outcome] || 'skip',
  )}<b>${describeResults(t.now, t.payload)}</b>
  ${isDifferent(t) ? html`<em>Deployed version: ${describeResults(t.before, t.payload)}</em>` : ''}<code
  title="${t.payload}">${t.topic}  ${t.payload}</code></li>`,
    )}</ol>`;
