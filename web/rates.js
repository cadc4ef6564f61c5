// Throughput panel. Loads the last 15 minutes of rates from the coordinator, and extends them from the live counters.
import { html, render, now, rate, $ } from './dom.js';
import { get } from './api.js';
import { state, watch } from './store.js';
import { chart } from './chart.js';

const SPAN_MS = 15 * 60000,
  SPAN_MS_MIN = 60000, // A coordinator that has just started has less history, so the time axis is shorter.
  RELOAD_MS = 5000;
const SERIES = [
  { name: 'In', color: 0 },
  { name: 'Out', color: 2 },
  { name: 'Errors', color: 3 },
];

// `path` is the API route of the history. `current` returns { inRate, outRate, errorRate }. `onDraw` receives the
// same fields for the last point of the chart. Returns a function that unmounts the panel.
export function mountRates(root, path, current, onDraw) {
  render(root, html`<header><h2>Throughput</h2><span class="end n"></span></header><div class="chart low"></div>`);
  const plot = chart($('.chart', root), 'Events per second', { includeZero: true, fillGraph: true, fillAlpha: 0.08 });
  let rows = [],
    loadedMs = 0,
    { sampledMs } = state,
    problem = '';

  const draw = () => {
    const end = now(),
      live = current();
    if (Number.isFinite(live?.inRate)) rows.push([new Date(end), live.inRate, live.outRate, live.errorRate]);
    rows = rows.filter(([at]) => at >= end - SPAN_MS);
    $('.end', root).textContent = problem || 'events per second, last 15 minutes';
    plot.draw({ series: SERIES, rows, format: rate, range: [Math.min(rows[0]?.[0] ?? end, end - SPAN_MS_MIN), end] });
    const [, inRate, outRate, errorRate] = rows.at(-1) ?? [];
    if (root.isConnected) onDraw?.({ inRate, outRate, errorRate });
  };
  const load = async () => {
    loadedMs = now();
    try {
      const history = await get(path),
        timeOf = i => new Date(now() - history.age_ms - (history.in.length - 1 - i) * history.step_ms);
      rows = history.in.map((value, i) => [timeOf(i), value, history.out[i], history.errors[i]]);
      problem = '';
    } catch (e) {
      problem = e.message;
    }
    draw();
  };
  const update = () => {
    if (sampledMs === state.sampledMs) return;
    // Reload after a gap, for example while the page was hidden.
    const isIncomplete = problem || state.sampledMs - sampledMs > RELOAD_MS;
    sampledMs = state.sampledMs;
    if (isIncomplete && now() - loadedMs > RELOAD_MS) load();
    else draw();
  };
  load();
  const stop = watch(update);
  return () => {
    stop();
    plot.close();
  };
}
