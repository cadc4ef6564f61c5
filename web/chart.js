// Time series charts, drawn by dygraphs. The library inserts its labels as HTML, so it receives only numbers and
// escaped text. This module renders the legend, which contains names chosen by devices.
import { html, render, clock, compareNames, number, $ } from './dom.js';

export const SERIES_MAX = 8; // The number of series colors in app.css.
const DOTS_MAX = 160, // With more values than this, only lines are drawn.
  DRAG_PX_MIN = 8, // A shorter drag is a click.
  MARKER_PX = 5;
// The kinds of markers. `tip` is the vertical direction in which the triangle points.
const MARKERS = {
  raise: { label: 'Raised', tip: -1, dashes: [] },
  clear: { label: 'Cleared', tip: 1, dashes: [3, 3] },
};

let library = null;
const loadLibrary = () =>
  (library ||= import('./dygraphs.js').then(() => {
    const { Dygraph } = window;
    Dygraph.PLUGINS = [Dygraph.Plugins.Axes, Dygraph.Plugins.Grid];
    return Dygraph;
  }));

const AXES = {
  x: { drawGrid: false, pixelsPerLabel: 110, axisLabelWidth: 80, axisLabelFormatter: at => clock(at) },
  y: { axisLabelWidth: 48, pixelsPerLabel: 24, axisLabelFormatter: value => number(value) },
};
// The library inserts labels as HTML, so the names are escaped.
const stateAxis = states => ({
  valueRange: [-0.2, states.length - 0.6],
  ticker: () => states.map((name, v) => ({ v, label: html`<span title="${name}">${name}</span>`.text })),
});

// Converts points { name, time, value } to the `series`, `rows` and `hasDots` of draw(), with one series per name.
// `time` is in Unix milliseconds. At most SERIES_MAX names are plotted, and `namesCount` counts all of them. The
// `previous` series keep their place and color as long as they have points.
export function toSeries(points, previous = []) {
  const byName = Map.groupBy(points, p => p.name),
    series = previous.filter(s => byName.has(s.name)),
    others = [...byName.keys()].filter(name => !series.some(s => s.name === name)).sort(compareNames);
  for (let color = 0; color < SERIES_MAX && others.length; color++)
    if (!series.some(s => s.color === color)) series.push({ name: others.shift(), color });
  series.sort((a, b) => compareNames(a.name, b.name));
  const rows = series.flatMap(({ name }) =>
    byName.get(name).map(p => [new Date(p.time), ...series.map(s => (s.name === name ? p.value : null))]),
  );
  rows.sort((a, b) => a[0] - b[0]);
  return { series, rows, hasDots: rows.length <= DOTS_MAX, namesCount: byName.size };
}
// The options of a chart that draws the result of toSeries().
export const SERIES_OPTIONS = { connectSeparatedPoints: true, yRangePad: 14 };

// Calls `onSelect` with the left and right end of each horizontal drag, in pixels from the left of `area`. The library's
// own gestures would keep a finger from scrolling the page.
function watchDrags(area, onSelect) {
  const band = area.appendChild(Object.assign(document.createElement('span'), { className: 'band', hidden: true }));
  area.onpointerdown = down => {
    if (down.button) return;
    const endsOf = e => [down, e].map(({ clientX }) => clientX - area.getBoundingClientRect().x).sort((a, b) => a - b);
    area.setPointerCapture(down.pointerId);
    area.onpointermove = e => {
      const [left, right] = endsOf(e);
      band.hidden = right - left < DRAG_PX_MIN;
      band.style.cssText = `left:${left}px;width:${right - left}px`;
    };
    area.onpointerup = area.onpointercancel = e => {
      if (e.type === 'pointerup' && !band.hidden) onSelect(endsOf(e));
      band.hidden = true;
      area.onpointermove = null;
    };
  };
}

// Mounts a chart. `options` are dygraphs options. The optional `onZoom` receives the range that the user has dragged
// across. Returns { draw, close }. draw() takes:
// - `series`: up to SERIES_MAX objects { name, color }, where `color` is an index into the palette.
// - `rows`: [Date, value of each series], ordered by time. A missing value is null, and NaN breaks the line.
// - `range`: [from, to] of the time axis, in milliseconds.
// - `hasDots`: true to draw a dot for each value.
// - `markers`: optional objects { time, kind }, drawn as vertical lines. `kind` is "raise" or "clear".
// - `states`: optional names of the values 0, 1, 2 and so on, for a series of strings or booleans.
// - `format`: optional function that formats the values of the legend.
// - `axisWidth`: optional width of the value axis, in pixels.
export function chart(root, label, options, onZoom) {
  render(root, html`<ul class="series"></ul><div class="plot" role="img" aria-label="${label}"><div></div></div>`);
  const legend = $('.series', root),
    area = $('.plot', root);
  let Dygraph = null,
    graph = null,
    data = null,
    pointerMs = null,
    isClosed = false;

  const drawLegend = () => {
    const untilMs = pointerMs ?? (onZoom ? data.range[1] : Infinity),
      valueOf = i => data.rows.findLast(row => row[i] !== null && row[0] <= untilMs)?.[i];
    const format = data.format ?? (value => data.states?.[value] ?? number(value));
    const entry = (s, i) => html`<li><i class="series-${s.color}"></i><span>${s.name}</span><b>${format(valueOf(i + 1))}</b></li>`;
    const markerEntry = ([kind, { label }]) =>
      data.markers?.some(m => m.kind === kind) ? html`<li class="marker-${kind}"><em>${label}</em></li>` : '';
    render(
      legend,
      html`${data.series.map(entry)}${Object.entries(MARKERS).map(markerEntry)}<li
      class="n">${pointerMs === null ? '' : clock(pointerMs)}</li>`,
    );
  };
  const drawMarkers = (pen, { y, h }, view) => {
    pen.save();
    for (const { time, kind } of data.markers ?? []) {
      if (time < data.range[0]) continue;
      const { tip, dashes } = MARKERS[kind],
        x = Math.round(view.toDomXCoord(time)) + 0.5;
      pen.fillStyle = pen.strokeStyle = getComputedStyle($(`.marker-${kind}`, legend)).color;
      pen.setLineDash(dashes);
      pen.stroke(new Path2D(`M${x} ${y + 2 * MARKER_PX}V${y + h}`));
      pen.fill(new Path2D(`M${x} ${y + MARKER_PX * (1 + tip)}l${MARKER_PX} ${-2 * tip * MARKER_PX}h${-2 * MARKER_PX}z`));
    }
    pen.restore();
  };
  const movePointer = ms => {
    pointerMs = ms;
    drawLegend();
  };
  const paint = () => {
    if (isClosed || !data) return;
    drawLegend();
    if (!Dygraph || !data.rows.length || !area.clientWidth) return;
    // A canvas cannot use CSS variables, so read the colors of the current theme from the page.
    const lineColor = getComputedStyle(area).borderTopColor;
    const settings = {
      labels: ['time', ...data.series.map((_, i) => `s${i}`)],
      colors: [...legend.querySelectorAll('i')].map(swatch => getComputedStyle(swatch).backgroundColor),
      gridLineColor: lineColor,
      axisLineColor: lineColor,
      dateWindow: data.range,
      drawPoints: Boolean(data.hasDots),
    };
    if (graph) {
      graph.resize();
      graph.updateOptions({ ...settings, file: data.rows });
      return;
    }
    graph = new Dygraph(area.firstChild, data.rows, {
      axes: {
        x: AXES.x,
        y: { ...(data.states?.length ? stateAxis(data.states) : AXES.y), axisLabelWidth: data.axisWidth ?? AXES.y.axisLabelWidth },
      },
      axisLabelFontSize: 11,
      strokeWidth: 1.6,
      pointSize: 2.5,
      gridLineWidth: 1,
      interactionModel: {},
      underlayCallback: drawMarkers,
      highlightCallback: (_, ms) => movePointer(ms),
      unhighlightCallback: () => movePointer(null),
      ...options,
      ...settings,
    });
  };
  loadLibrary().then(
    loaded => {
      Dygraph = loaded;
      paint();
    },
    () => render(area, html`<p class="empty pad">The chart library could not be loaded. Reload the page.</p>`),
  );
  if (onZoom) watchDrags(area, ends => graph && onZoom(ends.map(x => graph.toDataXCoord(x))));
  addEventListener('themechange', paint);
  return {
    draw(next) {
      data = next;
      paint();
    },
    close() {
      isClosed = true;
      removeEventListener('themechange', paint);
      graph?.destroy();
    },
  };
}
