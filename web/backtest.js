// Runs the edited and the deployed program on the pipeline's past inputs, and shows how their results differ, like
// `perun diff --since`.
import { html, icon, clock, count, plural, segments, displayKey, keepLargeIntegers } from './dom.js';
import { stream } from './api.js';

const PERIODS = { '1h': 'Last hour', '6h': 'Last 6 hours', '24h': 'Last 24 hours', '7d': 'Last 7 days' },
  KINDS = { same: 'Same', only_old: 'Only old', only_new: 'Only new', changed: 'Changed' },
  IDLE_TIMEOUT_MS = 12000;

// Returns the state of the panel. `onChange` runs whenever it must be rendered again.
export function createBacktest(onChange) {
  let controller = null;
  const backtest = {
    since: '24h',
    // Stops the run and discards its result.
    reset() {
      controller?.abort();
      Object.assign(backtest, { progress: null, report: null, problem: '' });
    },
    // `against` is "group/pipeline", and the other fields are those of the request.
    async run({ against, ...fields }) {
      backtest.reset();
      const { signal } = (controller = new AbortController()),
        path = `/pipelines/${segments(...against.split('/'))}/backtest`,
        body = JSON.stringify({ ...fields, since: backtest.since });
      backtest.progress = { inputs: 0, percent: 0 };
      onChange();
      try {
        for await (const [name, data] of stream(path, signal, IDLE_TIMEOUT_MS, { method: 'POST', body })) {
          if (signal.aborted) return;
          if (name === 'error') backtest.problem = data.error;
          else backtest[name] = data;
          onChange();
        }
      } catch (e) {
        if (e.status && !signal.aborted) backtest.problem = e.message;
      }
      if (signal.aborted) return;
      if (!backtest.report) backtest.problem ||= 'The connection to the coordinator was lost. Try again.';
      backtest.progress = null;
      onChange();
    },
  };
  return backtest;
}

const differencesIn = rows => rows.reduce((sum, r) => sum + r.only_old + r.only_new + (r.changed ?? 0), 0);

export function summarizeBacktest({ report, progress }) {
  if (!report) return progress ? `${plural(progress.inputs, 'input')} so far` : 'compare on past inputs';
  if (!report.differs) return 'no differences';
  const [results, alarms] = [report.streams, report.alarms].map(differencesIn),
    parts = [results && plural(results, 'result'), alarms && plural(alarms, 'alarm transition')].filter(Boolean);
  return `${parts.join(' and ')} ${results + alarms === 1 ? 'differs' : 'differ'}`;
}

const nameOf = row => html`<b>${row.stream}</b> ${row.transition ?? (row.sink ? `to ${row.sink}` : '')}`;
const countsTable = (title, rows) =>
  rows.length
    ? html`<table class="counts"><thead><tr><th>${title}</th>${Object.values(KINDS).map(k => html`<th>${k}</th>`)}</tr>
      </thead><tbody>${rows.map(
        row => html`<tr><td>${nameOf(row)}</td>${Object.keys(KINDS).map(
          kind => html`<td class="${kind !== 'same' && row[kind] ? 'differs' : ''}">${count(row[kind])}</td>`,
        )}</tr>`,
      )}</tbody></table>`
    : '';

// The key of an example is JSON text, which is truncated if it is long.
function keyOf({ key }) {
  try {
    return key.startsWith('[') ? displayKey(JSON.parse(key, keepLargeIntegers)) : key;
  } catch {
    return key;
  }
}

const example = e => html`<li><span><b>${KINDS[e.kind]}</b> <time>${clock(e.time, true)}</time></span>
  <code>${e.topic ? `${e.topic}  ` : ''}${e.key ? keyOf(e) : e.payload}</code>
  ${e.fields?.map(f => html`<code class="differs">${f.name}: ${f.old ?? '(missing)'} → ${f.new ?? '(missing)'}</code>`)}</li>`;
const changedFields = ({ fields }) =>
  fields?.length ? html`<p class="why">Changed fields: ${fields.map(f => `${f.name} (${count(f.changed)})`).join(', ')}</p>` : '';
const examples = (row, i) => html`<details ${i ? '' : html`open`}><summary>First differences of ${nameOf(row)}</summary>
  ${changedFields(row)}<ol class="examples">${row.examples.map(example)}</ol></details>`;

export const gapNote = g =>
  `No inputs from ${clock(g.from)} to ${clock(g.to)}: ${g.downtime ? 'the pipeline was idle or down' : 'the history lacks them'}.`;
const reportView = r => html`<p>${plural(r.inputs, 'input')} from ${clock(r.from)} to ${clock(r.to)}</p>
  ${r.missing_sources.map(
    s => html`<p class="differs">The new rule reads "${s.reads}" from ${s.connector}, which the history lacks. Its results
      are incomplete.</p>`,
  )}
  ${[...r.notes, ...r.gaps.map(gapNote)].map(note => html`<p class="why">${note}</p>`)}
  ${countsTable('Output', r.streams)}${countsTable('Alarm', r.alarms)}
  ${[...r.alarms, ...r.streams].filter(row => row.examples.length).map(examples)}`;

export function backtestView({ since, progress, report, problem }, canRun) {
  const periods = Object.entries(PERIODS).map(
    ([value, label]) => html`<option value="${value}" ${value === since ? html`selected` : ''}>${label}</option>`,
  );
  return html`<div class="tools"><select id="since" aria-label="Period of the backtest">${periods}</select>
    ${
      progress
        ? html`<button type="button" class="chip" id="stop">Cancel</button>
          <progress max="100" value="${progress.percent}" aria-label="Progress of the backtest"></progress>`
        : html`<button type="button" class="chip" id="replay" ${canRun ? '' : html`disabled`}>Run backtest</button>`
    }</div>
    ${problem ? html`<p class="bad" role="alert">${icon('fail')} ${problem}</p>` : ''}${report ? reportView(report) : ''}`;
}
