// Results tab of a pipeline. Plots the numeric fields of its outputs per key, and lists recent outputs and errors.
import { html, icon, render, clock, count, plural, now, options, $ } from './dom.js';
import { debounced, display, segments } from './dom.js';
import { follow } from './api.js';
import { baseOf, state, watch } from './store.js';
import { chart, toSeries, SERIES_MAX, SERIES_OPTIONS } from './chart.js';
import { mountRates } from './rates.js';
import { flatten, payloadText } from './samples.js';
import { describeOutcome } from './trace.js';

const POINTS_MAX = 5000,
  SPAN_MS_MIN = 10000,
  LISTED_MAX = 50,
  FIELDS_MAX = 50,
  OUTPUTS_PER_S = 100,
  GUESS_OUTPUTS = 20, // The default field is chosen from this many outputs, and then stays fixed.
  DRAW_MS = 250;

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

// Returns the series and rows of the chart, and the number of keys. `split` names a field to use instead of the key.
function tabulate(points, field, split) {
  const plotted = points.filter(p => Number.isFinite(p.fields.get(field))),
    hasStreams = plotted.some(p => p.stream !== plotted[0].stream);
  const nameOf = p => (hasStreams ? `${p.stream}: ` : '') + (split ? display(p.fields.get(split)) : p.key);
  const data = toSeries(plotted.map(p => ({ name: nameOf(p), time: p.time, value: p.fields.get(field) })));
  const from = Number(data.rows[0]?.[0]),
    span = Math.max(SPAN_MS_MIN, data.rows.at(-1)?.[0] - from);
  return { ...data, range: [from - span * 0.01, from + span * 1.01] };
}

// Lets a long JSON payload wrap between its fields.
const withBreaks = text => text.split(/(?<=,)(?=")/).map(part => html`${part}<wbr>`);
const entry = e => html`<li data-key="${e.serial}" class="outcome-out"><time>${clock(e.at)}</time>${icon(e.mark)}
  <b>${e.title}</b><code>${withBreaks(e.text)}</code></li>`;

// Renders a list, unless the pointer is over it because the user is reading it.
function renderList(root, list, empty) {
  if (root.matches(':hover') && root.firstElementChild?.dataset.key) return;
  render(root, list.length ? html`${list.map(entry)}` : html`<li><span class="empty">${empty}</span></li>`);
}

const LAYOUT = html`<section class="panel" id="results"><header><h2>Live results</h2>
    <span class="end"><span class="end" id="choices"></span>
    <input id="key" type="search" placeholder="Filter by exact key" aria-label="Filter by exact key" hidden>
    </span></header>
    <div class="chart" id="plot" hidden></div><p id="plot-note"></p></section>
  <div class="two"><section class="panel"><header><h2>Recent outputs</h2><span class="end n" id="seen"></span></header>
    <ol class="trace wrapped" id="outputs" tabindex="0" aria-label="Outputs, newest first"></ol></section>
  <div class="stack"><section class="panel" id="rates"></section>
    <section class="panel"><header><h2>Recent errors</h2></header>
    <ol class="trace wrapped" id="errors" tabindex="0" aria-label="Errors, newest first"></ol></section></div></div>`;

export function mountResults(root, group, name) {
  render(root, LAYOUT);
  const path = `/pipelines/${segments(group, name)}`,
    pipeline = () => state.byId.get(`${group}/${name}`),
    failedInputs = () => pipeline()?.errors + pipeline()?.rejected || 0,
    plot = chart($('#plot'), 'Results over time', SERIES_OPTIONS);
  const chosen = { field: '', split: '' },
    errors = [];
  let tail = null, // The outputs that were received for the current key filter.
    stopTrace = null,
    serial = 0,
    isDirty = true;

  const drawPlot = () => {
    const { points, problem } = tail,
      numeric = fieldNames(points, Number.isFinite),
      field = numeric.includes(chosen.field) ? chosen.field : guessField(points.slice(0, GUESS_OUTPUTS), numeric);
    if (points.length >= GUESS_OUTPUTS) chosen.field ||= field;
    const data = tabulate(points, field, chosen.split),
      splits = fieldNames(points, () => true).filter(n => n !== 'timestamp' && n !== 'event_type');
    render(
      $('#choices'),
      field
        ? html`<label>Plot <select name="field">${options(numeric, field)}</select></label>
          <label>per <select name="split"><option value="">key</option>${options(splits, chosen.split)}</select></label>`
        : html``,
    );
    $('#plot').hidden = !field;
    $('#plot-note').className = field ? 'note' : 'placeholder';
    $('#plot-note').textContent = problem || describePlot(data.namesCount);
    plot.draw(data);
  };
  const describePlot = keysCount => {
    if (pipeline()?.isPaused) return 'The pipeline is paused.';
    if (!tail.seen) return 'Waiting for the next output. The State tab shows windows that are still open.';
    if (!keysCount) return 'The outputs have no numeric fields to plot.';
    return keysCount > SERIES_MAX ? `Showing ${SERIES_MAX} of ${count(keysCount)} keys.` : '';
  };
  const draw = () => {
    if (!isDirty) return;
    isDirty = false;
    drawPlot();
    $('#seen').textContent =
      plural(tail.seen, 'output') + (tail.skipped ? `, ${count(tail.skipped)} more not shown` : '');
    renderList($('#outputs'), tail.outputs, tail.problem || 'No recent outputs.');
    const earlier = failedInputs() ? `${plural(failedInputs(), 'error')} occurred earlier. ` : '';
    renderList($('#errors'), errors, `${earlier}New input errors and rejected outputs appear here.`);
  };
  const add = (list, mark, title, message) => {
    list.unshift({ serial: ++serial, at: message.at ?? now(), mark, title, text: payloadText(message) });
    list.sort((a, b) => new Date(b.at) - new Date(a.at)); // The outputs of replicas arrive in separate batches.
    list.splice(LISTED_MAX);
  };
  const onTail = {
    output(o) {
      if (o.number <= tail.numbers.get(o.buffer)) return; // A reconnect repeats the recent outputs.
      tail.numbers.set(o.buffer, o.number);
      const key = o.key === null ? o.topic || o.stream : display(o.key);
      tail.points.push({ time: Date.parse(o.time) || Date.parse(o.at), stream: o.stream, key, fields: flatten(o.fields) });
      if (tail.points.length > POINTS_MAX) tail.points.shift();
      tail.seen++;
      if (o.key !== null) $('#key').hidden = false;
      add(tail.outputs, 'out', o.topic || o.connector || o.stream, o);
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
    const key = $('#key').value,
      query = new URLSearchParams({ recent: true, rate: OUTPUTS_PER_S, ...(key && { key }) });
    tail?.stop();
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
  $('#key').oninput = debounced(root, startTail);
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
