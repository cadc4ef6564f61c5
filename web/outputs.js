// The table of a pipeline's recent outputs, with one column per field.
import { html, icon, clock, display, displayKey, plural } from './dom.js';
import { payloadText } from './samples.js';

const COLUMNS_MAX = 24,
  DEPTH_MAX = 3, // Objects that are nested more deeply are shown as JSON, like arrays.
  DECIMALS_MAX = 6,
  CELL_CHARS_MAX = 200;

// Returns [path, value] for each field of an object. A nested field has a path such as "motor.rpm".
const leaves = (object, path = []) =>
  Object.entries(object).flatMap(([name, value]) =>
    isObject(value) && Object.keys(value).length && path.length + 1 < DEPTH_MAX
      ? leaves(value, [...path, name])
      : [[[...path, name].join('.'), value]],
  );
const isObject = value => typeof value === 'object' && value !== null && !Array.isArray(value);

// Returns a Map with the fields of an `output` event, except for those that only repeat its stream, key and time.
export function fieldsOfOutput(output) {
  const fields = new Map(isObject(output.fields) ? leaves(output.fields) : [['payload', payloadText(output)]]);
  if (fields.get('event_type') === output.stream) fields.delete('event_type');
  if (output.key !== null && display(fields.get('_partition')) === display(output.key)) fields.delete('_partition');
  if (Date.parse(fields.get('timestamp')) === Date.parse(output.time)) fields.delete('timestamp');
  return fields;
}

// Returns a function that renders one of the `values` of a column. Its numbers have the same number of decimals, so
// that their digits line up. The tooltip has all digits.
function cellsOf(values, side) {
  const decimalsOf = n => String(Number(n.toFixed(DECIMALS_MAX))).split('.')[1]?.length ?? 0,
    decimals = Math.max(0, ...values.filter(n => Number.isFinite(n) && n % 1).map(decimalsOf)),
    format = n => (n && Math.abs(n) < 1e-3 ? Number(n.toPrecision(DECIMALS_MAX)) : n.toFixed(decimals));
  return value => {
    const text = display(value).slice(0, CELL_CHARS_MAX);
    return html`<td class="${side} ${value === null ? 'n' : ''}" title="${text}">${
      Number.isFinite(value) ? format(value) : text
    }</td>`;
  };
}

// Returns { name, side, cell } for each column after the time. `outputs` are ordered oldest first.
function columnsOf(outputs, names) {
  const column = (name, valueOf) => {
    const values = outputs.map(valueOf),
      side = values.every(value => typeof (value ?? 0) === 'number') ? 'r' : '',
      cell = cellsOf(values, side);
    return { name, side, cell: o => cell(valueOf(o)) };
  };
  const readable = (o, value) => (Array.isArray(value) && display(value) === display(o.key) ? displayKey(value) : value);
  const hasKeyField = o => o.key === null || [...o.fields.values()].some(value => display(value) === display(o.key));
  return [
    outputs.some(o => o.stream !== outputs[0].stream) && column('Stream', o => o.stream),
    !outputs.every(hasKeyField) && column('Key', o => readable(o, o.key ?? undefined)),
    ...names.map(name => column(name, o => readable(o, o.fields.get(name)))),
    outputs.some(o => o.destination) && column('Sent to', o => o.destination),
  ].filter(Boolean);
}

// Renders `list`, newest first. An item is an output { serial, time, stream, key, destination, fields }, or a notice
// { serial, at, mark, title }.
export function outputTable(list) {
  const outputs = list.filter(item => item.fields).reverse(),
    // This order keeps the columns from changing places, also if some outputs lack a field.
    byStream = outputs.toSorted((a, b) => a.stream.localeCompare(b.stream) || b.fields.size - a.fields.size),
    names = [...new Set(byStream.flatMap(o => [...o.fields.keys()]))],
    columns = columnsOf(outputs, names.slice(0, COLUMNS_MAX));
  const heading = ({ name, side }) => html`<th scope="col" title="${name}" class="${side}">${name || '""'}</th>`;
  const row = item => html`<tr data-key="${item.serial}"><td><time>${clock(item.time ?? item.at)}</time></td>${
    item.fields
      ? columns.map(c => c.cell(item))
      : html`<td colspan="${columns.length}">${icon(item.mark)} ${item.title}</td>`
  }</tr>`;
  return html`<table class="data"><thead><tr><th scope="col">Time</th>${columns.map(heading)}</tr></thead>
    <tbody>${list.map(row)}</tbody></table>${
      names.length > COLUMNS_MAX
        ? html`<p class="empty pad">The JSON view shows ${plural(names.length - COLUMNS_MAX, 'more field')}.</p>`
        : ''
    }`;
}
