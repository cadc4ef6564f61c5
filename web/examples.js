// Starting points for a new program: the rules of the guides, which are embedded from examples/, and a plain rule.
// `origin` is { connector, topic, events }. The topic and events are present if the user has sampled a topic.
import { fieldsOf, isSparkplug } from './samples.js';

const INDEX_ROW = /^\| \[`([\w-]+)`\]\S* \| \[(.+?)\]/gm; // A row of the table in examples/README.md.
const SOURCE = /(\w+)\.from\(\s*(\w+)\s*,\s*topic:\s*"((?:[^"\\]|\\.)*)"/g;

// Returns [{ name, title, source, events, files }]. `files` holds the other files that the program reads.
export async function loadExamples() {
  const texts = await (await fetch('examples.json')).json();
  return [...texts['README.md'].matchAll(INDEX_ROW)].flatMap(([, name, title]) => {
    const own = Object.entries(texts).filter(([path]) => path.startsWith(`${name}/`));
    const {
      'rule.vpl': source,
      'rule.evt': events = '',
      ...files
    } = Object.fromEntries(own.map(([path, text]) => [path.slice(name.length + 1), text]));
    return source ? [{ name, title, source, events, files }] : [];
  });
}

// Returns the { connector, topic } of each subscription in a program.
export const sourcesOf = program =>
  [...program.matchAll(SOURCE)].map(([, , connector, topic]) => ({ connector, topic: topic.replace(/\\(.)/g, '$1') }));

// Devices choose the topic and the event type, so neither may add code to the program.
function sourceClause({ connector, topic, events }, defaultType) {
  const type = fieldsOf(events[0] ?? {}).get('event_type');
  return `${/^[A-Z]\w*$/.test(type) ? type : defaultType}.from(${connector}, topic: ${JSON.stringify(topic)}`;
}

// Adapts a guide's program to the user's connector. A program with one source also gets the sampled topic. Returns
// { source, usesSamples }.
export function adapt(program, origin) {
  const source = program.replace(/(?<=\.(?:from|to)\()plant\b/g, origin.connector),
    usesSamples = Boolean(origin.topic) && sourcesOf(source).length === 1;
  return { source: usesSamples ? source.replace(SOURCE, (_, type) => sourceClause(origin, type)) : source, usesSamples };
}

// Returns the `format` argument that reads the sampled payloads, or "" for JSON.
function formatArgument({ topic, events }) {
  if (isSparkplug(topic)) return ', format: "sparkplug"';
  if (!events.length || events.some(e => /^\s*[{[]/.test(e.payload))) return '';
  return `, format: "${events.some(e => /^base64:|[\0-\x08]/.test(e.payload)) ? 'bytes' : 'value'}"`;
}

export function starterProgram(origin) {
  if (origin.topic)
    return `# Add a condition with .where(), or start from a guide rule.
stream Result = ${sourceClause(origin, 'Reading')}${formatArgument(origin)})
    .to(${origin.connector}, topic: "results")
`;
  return `# Forward readings above 50 degrees.
stream Hot = SensorReading.from(${origin.connector}, topic: "sensors/+/reading")
    .where(temperature > 50.0)
    .to(${origin.connector}, topic: "alerts/hot")
`;
}
