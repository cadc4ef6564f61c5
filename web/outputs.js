// The table of a pipeline's recent outputs, with one column per field.
import { html, icon, clock, display, plural } from './dom.js';
import { payloadText } from './samples.js';

const COLUMNS_MAX = 24,
  DEPTH_MAX = 3, // Objects that are nested more deeply are shown as JSON, like arrays.
  CELL_CHARS_MAX = 200;

// Returns [path, value] for each field of an object. A nested field has a path such as "motor.rpm".
const leaves = (object, path = []) =>
  Object.entries(object).flatMap(([name, value]) =>
    isObject(value) && Object.keys(value).length && path.length + 1 < DEPTH_MAX
      ? leaves(value, [...path, name])
      : [[[...path, name].join('.'), value]],
  );
const isObject = value => typeof value === 'object' && value !== null && !Array.isArray(value);

// Returns a Map with the fields of an `output` event, except for those that only repeat its stream and time.
export function fieldsOfOutput(output) {
  const fields = new Map(isObject(output.fields) ? leaves(output.fields) : [['payload', payloadText(output)]]);
  if (fields.get('event_type') === output.stream) fields.delete('event_type');
  if (Date.parse(fields.get('timestamp')) === Date.parse(output.time)) fields.delete('timestamp');
  return fields;
}

// Hides the rounding errors of floating-point numbers. The tooltip has all digits.
const rounded = n => (Number.isInteger(n) ? n : Number(Math.abs(n) < 1 ? n.toPrecision(6) : n.toFixed(6)));

function cell(value) {
  const text = display(value).slice(0, CELL_CHARS_MAX);
  return typeof value === 'number'
    ? html`<td class="r" title="${text}">${rounded(value)}</td>`
    : html`<td class="${value === null ? 'n' : ''}" title="${text}">${text}</td>`;
}

// Returns { name, valueOf } for each column after the time. `outputs` are ordered oldest first.
function columnsOf(outputs, names) {
  const column = (name, valueOf) => ({ name, valueOf }),
    hasKeyField = o => o.key === null || [...o.fields.values()].some(value => display(value) === display(o.key));
  return [
    outputs.some(o => o.stream !== outputs[0].stream) && column('Stream', o => o.stream),
    !outputs.every(hasKeyField) && column('Key', o => o.key ?? undefined),
    ...names.map(name => column(name, o => o.fields.get(name))),
    outputs.some(o => o.destination) && column('Sent to', o => o.destination),
  ].filter(Boolean);
}

// Renders `list`, newest first. An item is an output { serial, time, stream, key, destination, fields }, or a notice
// { serial, at, mark, title }.
export function outputTable(list) {
  const outputs = list.filter(item => item.fields).reverse(),
    byStream = outputs.toSorted((a, b) => a.stream.localeCompare(b.stream)), // Keeps the columns from changing places.
    names = [...new Set(byStream.flatMap(o => [...o.fields.keys()]))],
    columns = columnsOf(outputs, names.slice(0, COLUMNS_MAX));
  const heading = ({ name, valueOf }) => html`<th scope="col" title="${name}"
    class="${outputs.some(o => typeof valueOf(o) === 'number') ? 'r' : ''}">${name || '""'}</th>`;
  const row = item => html`<tr data-key="${item.serial}"><td><time>${clock(item.time ?? item.at)}</time></td>${
    item.fields
      ? columns.map(c => cell(c.valueOf(item)))
      : html`<td colspan="${columns.length}">${icon(item.mark)} ${item.title}</td>`
  }</tr>`;
  return html`<table class="data"><thead><tr><th scope="col">Time</th>${columns.map(heading)}</tr></thead>
    <tbody>${list.map(row)}</tbody></table>${
      names.length > COLUMNS_MAX
        ? html`<p class="empty pad">The JSON view shows ${plural(names.length - COLUMNS_MAX, 'more field')}.</p>`
        : ''
    }`;
}
