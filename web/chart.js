// Time series charts, drawn by dygraphs. The library inserts its labels as HTML, so it receives only numbers. This
// module renders the legend, which contains names chosen by devices.
import { html, render, clock, number, $ } from './dom.js';

export const SERIES_MAX = 8; // The number of series colors in app.css.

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

// Mounts a chart. `options` are dygraphs options. Returns { draw, close }. draw() takes:
// - `series`: up to SERIES_MAX objects { name, color }, where `color` is an index into the palette.
// - `rows`: [Date, value of each series], ordered by time. A missing value is null.
// - `range`: [from, to] of the time axis, in milliseconds.
// - `hasMarkers`: true to draw a dot for each value.
export function chart(root, label, options) {
  render(root, html`<ul class="series"></ul><div class="plot" role="img" aria-label="${label}"><div></div></div>`);
  const legend = $('.series', root),
    area = $('.plot', root);
  let Dygraph = null,
    graph = null,
    data = null,
    pointerMs = null,
    isClosed = false;

  const drawLegend = () => {
    const valueOf = i => data.rows.findLast(row => row[i] !== null && row[0] <= (pointerMs ?? Infinity))?.[i];
    const entry = (s, i) =>
      html`<li><i class="series-${s.color}"></i><span>${s.name}</span><b>${number(valueOf(i + 1))}</b></li>`;
    render(legend, html`${data.series.map(entry)}<li class="n">${pointerMs === null ? '' : clock(pointerMs)}</li>`);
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
      drawPoints: Boolean(data.hasMarkers),
    };
    if (graph) {
      graph.resize();
      graph.updateOptions({ ...settings, file: data.rows });
      return;
    }
    graph = new Dygraph(area.firstChild, data.rows, {
      axes: AXES,
      axisLabelFontSize: 11,
      strokeWidth: 1.6,
      pointSize: 2.5,
      gridLineWidth: 1,
      interactionModel: {},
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
