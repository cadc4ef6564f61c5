// The replay panel of an alarm. A backtest of the deployed rule yields the values that the alarm has read for one key,
// and its transitions.
import { html, icon, render, ago, clock, count, display, plural, capitalized, $ } from './dom.js';
import { createBacktest, gapNote } from './backtest.js';
import { chart, SERIES_MAX, SERIES_OPTIONS } from './chart.js';
import { baseOf } from './store.js';

const PERIODS = { '1h': { label: 'Last hour', ms: 3600e3 }, '24h': { label: 'Last day', ms: 86400e3 } },
  SHORTFALL_MS = 60000, // A history that lacks less than this covers the period.
  SPAN_MS_MIN = 1000,
  DOTS_MAX = 60,
  AXIS_PX = 70, // All plots leave this space for the names of states, so that their times line up.
  STATE_PX = 22;

// Values that are compared with each other share a plot. Strings and booleans have their own.
function groupSeries(series) {
  const drawn = series.filter(s => s.points.length),
    groups = Map.groupBy(drawn, s => (s.states.length ? s : s.axis));
  return [...groups.values()]
    .filter(group => !group.every(s => s.constant) || drawn.every(s => s.constant))
    .map(group => group.toSorted((a, b) => a.constant - b.constant).slice(0, SERIES_MAX));
}

// The period of the history is in arrival time. It is left out if all events have other times.
function timeRange({ from, to, series, transitions }) {
  const times = [
    ...series.filter(s => !s.constant).flatMap(s => s.points.map(([time]) => time)),
    ...transitions.map(t => Date.parse(t.time)),
  ];
  const period = [Date.parse(from), Date.parse(to)];
  if (!times.length || times.some(time => time >= period[0] && time <= period[1])) times.push(...period);
  const start = Math.min(...times),
    span = Math.max(SPAN_MS_MIN, Math.max(...times) - start);
  return [start - span * 0.01, start + span * 1.01];
}

// Returns the points that break a line during a silence. A run of equal values has points only at its ends, so a run
// that spans the silence also needs a point on each side.
function breakPoints(points, [from, to]) {
  const before = points.findLast(([time]) => time <= from),
    after = points.find(([time]) => time >= to),
    gap = [from + 1, NaN];
  return before && before[1] === after?.[1] ? [[from, before[1]], gap, [to, after[1]]] : [gap];
}

// Returns { draw, close }. draw() takes the range of the time axis.
function mountPlot(root, group, { markers, silences, onZoom }) {
  const { states } = group[0],
    nameOf = s => (s.constant && /^[-.\d]/.test(s.name) ? 'limit' : s.name) + (s.unit ? ` (${s.unit})` : '');
  // A reading holds until the next one. Only the time since an event grows in between.
  const style = s => ({ stepPlot: !s.unit, ...(s.constant && { strokePattern: [5, 4], strokeWidth: 1, drawPoints: false }) });
  const options = { ...SERIES_OPTIONS, drawGapEdgePoints: true, series: Object.fromEntries(group.map((s, i) => [`s${i}`, style(s)])) },
    plot = chart(root, `Replay of ${group.map(nameOf).join(', ')}`, options, onZoom);
  if (states.length) $('.plot', root).style.height = `${(states.length + 3) * STATE_PX}px`;
  const draw = range => {
    const pointsOf = ({ constant, points }) =>
      constant ? range.map(time => [time, points[0][1]]) : [...points, ...silences.flatMap(span => breakPoints(points, span))];
    const rows = group.flatMap(s => pointsOf(s).map(([time, v]) => [new Date(time), ...group.map(o => (o === s ? v : null))]));
    plot.draw({
      series: group.map((s, color) => ({ name: nameOf(s), color })),
      rows: rows.sort((a, b) => a[0] - b[0]),
      hasDots: group[0].points.filter(([time]) => time >= range[0] && time <= range[1]).length <= DOTS_MAX,
      states,
      axisWidth: AXIS_PX,
      range,
      markers,
    });
  };
  return { draw, close: plot.close };
}

function describeReach(r, periodMs) {
  const text = `Replay of the inputs received from ${clock(r.from)} to ${clock(r.to)}, with ${plural(r.events, 'event')} for this key.`,
    isShort = Date.parse(r.to) - Date.parse(r.from) < periodMs - SHORTFALL_MS;
  return isShort ? `${text} The history reaches back only ${ago(r.from, Date.parse(r.to))}.` : text;
}

function notesOf(r) {
  const intervalMs = Math.max(0, ...r.series.map(s => s.interval_ms)),
    interval = intervalMs < 1000 ? `${intervalMs} ms` : ago(0, intervalMs);
  return [
    ...r.notes,
    ...r.gaps.map(gapNote),
    r.silences?.length && 'The lines break where this key had no events for an unusually long time.',
    intervalMs && `The plot shows the lowest, highest and last value of every ${interval}.`,
    ...r.series.map(s => s.omitted && `${s.name} has ${plural(s.omitted, 'value')} of a type that is not plotted.`),
    r.transitions_omitted && `The first ${count(r.transitions_omitted)} transitions are not shown.`,
  ].filter(Boolean);
}

const transitionRow = t => html`<tr><td>${clock(t.time, true)}</td><td>${capitalized(t.transition)}</td>
  <td>${Object.entries(t.values).map(([name, value]) => `${name}: ${display(value)}`).join(', ')}</td></tr>`;
const transitionList = list =>
  list.length
    ? html`<details><summary>${plural(list.length, 'transition')} in the replay</summary><table class="data"><thead><tr>
      <th>Time</th><th>Transition</th><th>Values at that time</th></tr></thead>
      <tbody>${list.toReversed().map(transitionRow)}</tbody></table></details>`
    : html`<p class="note">The replay has no transitions.</p>`;

// `alarm` has the fields `group`, `pipeline`, `alarm` and `key`. Returns a function that closes the panel.
export function mountReplay(root, alarm) {
  render(
    root,
    html`<header><h2>Replay</h2><span class="end">${Object.entries(PERIODS).map(
      ([since, { label }]) => html`<button type="button" class="chip" value="${since}" aria-pressed="false">${label}</button>`,
    )}</span></header><div id="reach" class="pad" role="status"></div><p id="zoom" class="why"></p>
    <div id="plots"></div><div id="replayed"></div>`,
  );
  let plots = [];
  const closePlots = () => {
    for (const plot of plots.splice(0)) plot.close();
    $('#plots', root).replaceChildren();
  };
  const status = ({ progress, report, problem, since }) => {
    if (problem) return html`<p>${icon('fail')} ${problem}</p>`;
    if (report)
      return html`<p>${describeReach(report, PERIODS[since].ms)}</p>${notesOf(report).map(n => html`<p class="why">${n}</p>`)}`;
    if (progress) return html`<progress max="100" value="${progress.percent}" aria-label="Progress of the replay"></progress>`;
    return html`<p class="why">Choose a period to plot the values of this key. The deployed rule runs again on the stored
      inputs, and publishes nothing.</p>`;
  };
  // Sets the time axis of all plots. Without a `selection`, they show the whole replay.
  const zoom = selection => {
    const [from, to] = selection ?? timeRange(backtest.report),
      range = [from, Math.max(to, from + SPAN_MS_MIN)];
    for (const plot of plots) plot.draw(range);
    render(
      $('#zoom', root),
      selection
        ? html`<button type="button" class="chip">Reset zoom</button>${clock(range[0])} to ${clock(range[1])}`
        : html`Drag across a plot to zoom in.`,
    );
  };
  $('#zoom', root).onclick = ({ target }) => target.matches('button') && zoom();
  const show = () => {
    const { report } = backtest;
    closePlots();
    render($('#reach', root), status(backtest));
    render($('#replayed', root), report ? transitionList(report.transitions) : html``);
    $('#zoom', root).hidden = !report?.events;
    if (!report) return;
    const { silences } = report,
      markers = report.transitions.map(t => ({ time: Date.parse(t.time), kind: t.transition === 'raised' ? 'raise' : 'clear' }));
    plots = groupSeries(report.series).map(group => {
      const area = $('#plots', root).appendChild(Object.assign(document.createElement('div'), { className: 'chart' }));
      return mountPlot(area, group, { markers, silences, onZoom: zoom });
    });
    zoom();
  };
  const backtest = createBacktest(show);
  $('header', root).onclick = ({ target }) => {
    if (!target.value) return;
    for (const button of root.querySelectorAll('header button')) button.ariaPressed = button === target;
    backtest.since = target.value;
    backtest.run({ against: `${alarm.group}/${baseOf(alarm.pipeline)}`, alarm: alarm.alarm, key: JSON.stringify(alarm.key) });
  };
  show();
  return () => {
    backtest.reset();
    closePlots();
  };
}
