// Results tab of a pipeline. Plots the numeric fields of its outputs per key, and lists recent outputs and errors.
import { html, icon, render, clock, count, plural, now, options, $ } from './dom.js';
import { compareNames, debounced, display, displayKey, segments } from './dom.js';
import { follow } from './api.js';
import { baseOf, state, watch } from './store.js';
import { chart, toSeries, SERIES_MAX, SERIES_OPTIONS } from './chart.js';
import { fieldsOfOutput, outputTable } from './outputs.js';
import { mountRates } from './rates.js';
import { payloadText } from './samples.js';
import { describeOutcome } from './trace.js';

const POINTS_MAX = 5000,
  SPAN_MS_MIN = 10000,
  LISTED_MAX = 50,
  FIELDS_MAX = 50,
  PLOTTED_CHARS_MAX = 200, // A longer string does not name a series, so points do not retain it.
  OUTPUTS_PER_S = 100,
  GUESS_OUTPUTS = 20, // The default fields stay fixed once they were chosen from this many outputs.
  DRAW_MS = 250;

const isPlottable = value => typeof value !== 'object' && display(value).length <= PLOTTED_CHARS_MAX;
const fieldNames = (points, test) =>
  [...new Set(points.flatMap(p => [...p.fields.keys()].filter(name => test(p.fields.get(name)))))].slice(0, FIELDS_MAX);

// Picks the field that most resembles a measurement. It differs from the key, has fractions and has many values.
function guessField(points, names) {
  const score = name => {
    const values = points.filter(p => display(p.fields.get(name)) !== p.key).map(p => p.fields.get(name));
    return new Set(values).size + (values.some(value => value % 1) ? GUESS_OUTPUTS : 0);
  };
  return names.toSorted((a, b) => score(b) - score(a))[0];
}

// Picks the field that most resembles a device name, if neither keys nor topics separate the points. Its values repeat,
// and are strings, or integers in a field that comes first or is named like an id.
function guessSplit(points, names, field) {
  const plotted = points.filter(p => p.fields.has(field));
  if (plotted.some(p => p.hasKey || p.key !== plotted[0].key)) return undefined;
  return names.find((name, i) => {
    const values = [...new Set(plotted.map(p => p.fields.get(name)))],
      mayBeInteger = i === 0 || /(^|[_.])id$|Id$/.test(name),
      isName = value => (typeof value === 'string' ? !/^\d{4}-\d\d-/.test(value) : mayBeInteger && Number.isInteger(value));
    return name !== field && values.length > 1 && values.length < plotted.length * 0.8 && values.every(isName);
  });
}

// Returns the data of the chart. `split` names a field to use instead of the key. `previous` are the series shown.
function tabulate(points, field, split, previous) {
  const plotted = points.filter(p => Number.isFinite(p.fields.get(field))),
    hasStreams = plotted.some(p => p.stream !== plotted[0].stream);
  const nameOf = p => (hasStreams ? `${p.stream}: ` : '') + (split ? display(p.fields.get(split) ?? null) : p.key);
  const data = toSeries(
    plotted.map(p => ({ name: nameOf(p), time: p.time, value: p.fields.get(field) })),
    previous,
  );
  const from = Number(data.rows[0]?.[0]),
    span = Math.max(SPAN_MS_MIN, data.rows.at(-1)?.[0] - from);
  return { ...data, range: [from - span * 0.01, from + span * 1.01] };
}

// Lets a long JSON payload wrap between its fields.
const withBreaks = text => text.split(/(?<=,)(?=")/).map(part => html`${part}<wbr>`);
const entry = e => html`<li data-key="${e.serial}" class="outcome-out"><time>${clock(e.at)}</time>${icon(e.mark)}
  <b>${e.title}</b><code>${withBreaks(e.text)}</code></li>`;
const entryList = list => html`<ol class="trace wrapped">${list.map(entry)}</ol>`;
const VIEWS = { Table: outputTable, JSON: entryList };

// Renders a list with `view`, unless the pointer is over it because the user is reading it.
function renderList(root, list, view, empty) {
  if (root.matches(':hover') && $('[data-key]', root) && matchMedia('(hover: hover)').matches) return;
  render(root, list.length ? view(list) : html`<p class="empty pad">${empty}</p>`);
}

const LAYOUT = html`<div class="stack"><section class="panel" id="results"><header><h2>Live results</h2>
    <span class="end"><span class="end" id="choices"></span>
    <select id="stream" aria-label="Stream" hidden></select>
    <input id="key" type="search" placeholder="Filter by exact key" aria-label="Filter by exact key" hidden>
    </span></header>
    <div class="chart" id="plot" hidden></div><p id="plot-note"></p></section>
  <section class="panel"><header><h2>Recent outputs</h2><span class="n" id="seen"></span>
    <span class="end" id="views"></span></header>
    <div class="recent" id="outputs" tabindex="0" role="group" aria-label="Outputs, newest first"></div></section></div>
  <div class="two"><section class="panel" id="rates"></section>
    <section class="panel"><header><h2>Recent errors</h2></header>
    <div class="recent" id="errors" tabindex="0" role="group" aria-label="Errors, newest first"></div></section></div>`;

export function mountResults(root, group, name) {
  render(root, LAYOUT);
  const path = `/pipelines/${segments(group, name)}`,
    pipeline = () => state.byId.get(`${group}/${name}`),
    failedInputs = () => pipeline()?.errors + pipeline()?.rejected || 0,
    plot = chart($('#plot'), 'Results over time', SERIES_OPTIONS);
  const chosen = { field: '', split: undefined }, // An empty `split` selects the key.
    streams = new Set(),
    errors = [];
  let tail = null, // The outputs that were received for the current stream and key filter.
    stopTrace = null,
    view = 'Table',
    frozen = null, // The outputs that are shown while the list is frozen.
    serial = 0,
    isDirty = true;

  const drawPlot = () => {
    const { points, problem } = tail,
      numeric = fieldNames(points, Number.isFinite),
      splits = fieldNames(points, () => true),
      field = numeric.includes(chosen.field) ? chosen.field : guessField(points.slice(0, GUESS_OUTPUTS), numeric),
      split = chosen.split === '' || splits.includes(chosen.split) ? chosen.split : guessSplit(points, splits, field);
    if (points.length >= GUESS_OUTPUTS) {
      chosen.field ||= field;
      chosen.split ??= split;
    }
    const data = tabulate(points, field, split, tail.series),
      hasKeys = points.some(p => p.hasKey);
    tail.series = data.series;
    render(
      $('#choices'),
      field
        ? html`<label>Plot <select name="field">${options(numeric, field)}</select></label>
          <label>per <select name="split"><option value="">${hasKeys ? 'key' : 'destination'}</option>${options(
            splits,
            split,
          )}</select></label>`
        : html``,
    );
    $('#plot').hidden = !field;
    $('#plot-note').className = field ? 'note' : 'placeholder';
    $('#plot-note').textContent = problem || describePlot(data.namesCount, hasKeys);
    plot.draw(data);
  };
  const describePlot = (seriesCount, hasKeys) => {
    if (pipeline()?.isPaused) return 'The pipeline is paused.';
    if (!tail.seen) return 'Waiting for the next output. The State tab shows windows that are still open.';
    if (!seriesCount) return 'The outputs have no numeric fields to plot.';
    if (seriesCount <= SERIES_MAX) return '';
    return `Showing ${SERIES_MAX} of ${count(seriesCount)} series.${hasKeys ? ' Filter by key to see another.' : ''}`;
  };
  const drawOutputs = () => {
    const chip = (label, isPressed) =>
      html`<button type="button" class="chip" value="${label}" aria-pressed="${isPressed}">${label}</button>`;
    render($('#views'), html`${Object.keys(VIEWS).map(v => chip(v, v === view))}${chip('Freeze', Boolean(frozen))}`);
    render($('#stream'), html`<option value="">All streams</option>${options([...streams].sort(compareNames))}`);
    $('#stream').hidden = streams.size < 2;
    $('#seen').textContent =
      plural(tail.seen, 'output') + (tail.skipped ? `, ${count(tail.skipped)} more not shown` : '');
    renderList($('#outputs'), frozen ?? tail.outputs, VIEWS[view], tail.problem || 'No recent outputs.');
  };
  const draw = () => {
    if (!isDirty) return;
    isDirty = false;
    drawPlot();
    drawOutputs();
    const earlier = failedInputs() ? `${plural(failedInputs(), 'error')} occurred earlier. ` : '';
    renderList($('#errors'), errors, entryList, `${earlier}New input errors and rejected outputs appear here.`);
  };
  const add = (list, mark, title, message, output) => {
    list.unshift({ serial: ++serial, at: message.at ?? now(), mark, title, text: payloadText(message), ...output });
    list.sort((a, b) => new Date(b.at) - new Date(a.at)); // The outputs of replicas arrive in separate batches.
    list.splice(LISTED_MAX);
  };
  const onTail = {
    output(o) {
      if (o.number <= tail.numbers.get(o.buffer)) return; // A reconnect repeats the recent outputs.
      tail.numbers.set(o.buffer, o.number);
      const { stream, key } = o,
        hasKey = key !== null,
        time = Date.parse(o.time) || Date.parse(o.at),
        destination = o.topic || o.connector || '',
        fields = fieldsOfOutput(o);
      tail.points.push({
        time,
        stream,
        hasKey,
        key: hasKey ? displayKey(key) : destination || stream,
        fields: new Map([...fields].filter(([, value]) => isPlottable(value)).slice(0, FIELDS_MAX)),
      });
      if (tail.points.length > POINTS_MAX) tail.points.shift();
      tail.seen++;
      streams.add(stream);
      if (hasKey) $('#key').hidden = false;
      add(tail.outputs, 'out', destination || stream, o, { time, stream, key, destination, fields });
    },
    skipped(gap) {
      if (gap.count === null) add(tail.outputs, 'move', `Some outputs may not be shown: ${gap.why}`, {});
      else tail.skipped += gap.count;
    },
    refused: r => add(errors, 'fail', `${r.connector} rejected an output: ${r.response}`, r),
    running: () => (tail.problem = ''),
    waiting: ({ text }) => (tail.problem = `${name}: ${text}`),
    error: text => (tail.problem = text),
  };
  const markDirty = () => (isDirty = true);
  const startTail = () => {
    const [key, stream] = [$('#key').value, $('#stream').value],
      query = new URLSearchParams({ recent: true, rate: OUTPUTS_PER_S, ...(key && { key }), ...(stream && { stream }) });
    tail?.stop();
    frozen = null;
    tail = { points: [], outputs: [], numbers: new Map(), seen: 0, skipped: 0, problem: 'Connecting to the worker …' };
    tail.stop = follow(`/pipelines/${segments(group, baseOf(name))}/tail?${query}`, onTail, markDirty);
  };
  // Tracing costs the worker time and the browser a connection, so it starts only once an input has failed.
  const onUpdate = () => {
    const input = t => add(errors, 'fail', `${t.topic}: ${describeOutcome(t)}`, t);
    if (failedInputs())
      stopTrace ||= follow(`${path}/trace?outcome=rejected,failed`, { input }, markDirty);
    markDirty();
  };
  $('#choices').onchange = e => {
    chosen[e.target.name] = e.target.value;
    drawPlot();
  };
  $('#views').onclick = ({ target: { value } }) => {
    if (value === 'Freeze') frozen = frozen ? null : [...tail.outputs];
    else view = value ?? view;
    drawOutputs();
  };
  $('#key').oninput = $('#stream').onchange = debounced(root, startTail);
  startTail();
  onUpdate();
  draw();
  const timer = setInterval(draw, DRAW_MS),
    stops = [watch(onUpdate), mountRates($('#rates'), `${path}/rates`, pipeline), plot.close];
  return () => {
    clearInterval(timer);
    for (const stop of [...stops, tail.stop, stopTrace]) stop?.();
  };
}
