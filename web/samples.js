// Samples messages from a broker, and inspects their topics and payloads.
import { plural, segments } from './dom.js';
import { send } from './api.js';

const DEPTH_MAX = 4,
  FIELDS_MAX = 100,
  HEX_BYTES_MAX = 64;

// The connector types whose topics can be browsed. `all` is the filter for all topics, and `prompt` asks for a filter
// if there is none. Each sample of a log starts with its latest stored records.
export const BROWSABLE = {
  mqtt: { separator: '/', anyLevel: '+', anyRest: '#', all: '#' },
  nats: {
    separator: '.',
    anyLevel: '*',
    anyRest: '>',
    isLog: true,
    prompt: 'Enter the subjects of one stream, such as orders.>',
  },
  kafka: { isLog: true, prompt: 'Enter the name of a topic.' },
};
export const isSparkplug = topic => topic.startsWith('spBv1.0/');

// Subscribes to `topic` for some seconds, and returns the response of POST /connectors/{name}/sample.
export async function sample(connector, topic, seconds, limit) {
  const response = await send('POST', `/connectors/${segments(connector)}/sample`, { topic, seconds, limit });
  if (!response.ok) throw new Error(response.error);
  return response;
}

// Converts sampled messages, oldest first, to the events of a trial. Truncated messages are left out. Retained
// messages have no time, and start the trial.
export const toEvents = messages =>
  messages
    .filter(m => !m.truncated)
    .map(({ topic, payload, encoding, retained, headers, at }) => ({
      topic,
      payload: encoding === 'base64' ? `base64:${payload}` : payload,
      retained,
      headers,
      after_ms: at ? new Date(at) - new Date(messages.find(m => m.at).at) : 0,
    }));

// Formats a message's payload. Binary payloads are shown in hexadecimal.
export function payloadText({ payload, encoding, bytes, truncated }) {
  if (encoding !== 'base64') return (payload ?? '') + (truncated ? '…' : '');
  const hex = [...atob(payload).slice(0, HEX_BYTES_MAX)].map(c => c.charCodeAt(0).toString(16).padStart(2, '0'));
  return `${plural(bytes, 'byte')}: ${hex.join(' ')}${bytes > hex.length ? ' …' : ''}`;
}

// Returns a Map from paths such as "motor.rpm" to the scalar fields of a JSON object.
export function flatten(object, path = [], fields = new Map()) {
  if (typeof object !== 'object' || Array.isArray(object) || path.length === DEPTH_MAX) return fields;
  for (const [name, value] of Object.entries(object ?? {})) {
    if (typeof value === 'object') flatten(value, [...path, name], fields);
    else if (fields.size < FIELDS_MAX) fields.set([...path, name].join('.'), value);
  }
  return fields;
}

// Returns the fields of a message. The Map is empty unless the payload is a JSON object.
export function fieldsOf({ payload }) {
  try {
    return flatten(JSON.parse(payload));
  } catch {
    return new Map();
  }
}

// True if a topic exists that matches both topic filters.
export function overlaps(a, b, { separator, anyLevel, anyRest } = BROWSABLE.mqtt) {
  const [x, y] = [a.split(separator), b.split(separator)];
  for (let i = 0; i < Math.max(x.length, y.length); i++) {
    if (anyRest && (x[i] === anyRest || y[i] === anyRest)) return true;
    if (i >= x.length || i >= y.length || (x[i] !== y[i] && x[i] !== anyLevel && y[i] !== anyLevel)) return false;
  }
  return true;
}
