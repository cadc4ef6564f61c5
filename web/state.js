// State tab of a pipeline. Shows open windows, table rows and partial matches by key, one page at a time.
import { html, icon, render, clock, count, plural, segments, display, displayKey, debounced, compareNames, $ } from './dom.js';
import { get, send } from './api.js';
import { baseOf } from './store.js';
import { attempt, confirm, notify } from './actions.js';

const PAGE_KEYS = 50,
  COLUMNS_MAX = 100,
  REFRESH_MS = 3000,
  TIMEOUT_MS = 10000;
const TIMESTAMP = /^\d{4}-\d\d-\d\dT[\d:.]+Z$/;

// Formats a value. The items of a list, such as the steps of a partial match, get one line each.
function format(value) {
  if (value === null || typeof value !== 'object') return display(value);
  if (Array.isArray(value)) return value.map(format).join(typeof value[0] === 'object' ? '\n' : ', ');
  return Object.entries(value)
    .map(([name, field]) => `${name}: ${display(field)}`)
    .join(', ');
}

function cell(value) {
  const text = format(value);
  return html`<td title="${text}">${TIMESTAMP.test(text) && Date.parse(text) ? clock(text) : text}</td>`;
}

// Renders the entries of one operator. The columns are the properties of its rows, followed by their values.
function operatorTable(entries) {
  entries.sort((a, b) => compareNames(display(a.key), display(b.key)));
  const [{ stream, operator, line }] = entries,
    rows = entries.flatMap(e => e.rows),
    columns = list => [...new Set(list.flatMap(object => Object.keys(object ?? {})))].slice(0, COLUMNS_MAX);
  const properties = columns(rows).filter(name => name !== 'values'),
    values = columns(rows.map(r => r.values)),
    hasTimers = entries.some(e => e.due);
  const keyCell = e => html`<th scope="row" rowspan="${e.rows.length || 1}">${displayKey(e.key ?? 'all events')}
    ${e.incomplete ? html`<small>${icon('degraded')} incomplete</small>` : ''}
    ${e.rows_total > e.rows.length ? html`<small>${e.rows.length} of ${plural(e.rows_total, 'row')}</small>` : ''}</th>`;
  const entryRows = e =>
    (e.rows.length ? e.rows : [{}]).map(
      (r, i) => html`<tr>${i ? '' : keyCell(e)}${properties.map(name => cell(r[name]))}${values.map(name =>
        cell(r.values?.[name]),
      )}${hasTimers ? cell((!i && e.due) || '') : ''}</tr>`,
    );
  const headings = ['key', ...properties, ...values, ...(hasTimers ? ['next timer'] : [])];
  return html`<h3 class="pad">${stream} <small>${operator}, line ${line}</small></h3>
    <div class="scroll" tabindex="0"><table class="data"><thead><tr>${headings.map(h => html`<th>${h}</th>`)}</tr></thead>
    <tbody>${entries.map(entryRows)}</tbody></table></div>`;
}

function pageView(page, stream, pageNumber) {
  const unavailable = page.unavailable.map(
    u => html`<p class="pad">${icon('fail')} Replica ${u.replica} is not included: ${u.error}</p>`,
  );
  if (!page.operators.length && !stream)
    return html`${unavailable.length ? unavailable : html`<p class="placeholder">This pipeline is stateless.</p>`}`;
  const chip = o => html`<button type="button" class="chip" data-stream="${o.stream}"
    aria-pressed="${o.stream === stream}">${o.stream}: ${o.operator} <b>${plural(o.keys, 'key')}</b></button>`;
  const tables = [...Map.groupBy(page.entries, e => `${e.stream} ${e.operator} ${e.line}`).values()].map(operatorTable);
  const button = (id, label, isEnabled) =>
    html`<button type="button" class="button" id="${id}" ${isEnabled ? '' : html`disabled`}>${label}</button>`;
  return html`<div class="chips">${page.operators.map(chip)}</div>${unavailable}
    ${tables.length ? tables : html`<p class="placeholder">No matching state.</p>`}
    <p class="pager" data-key="pager" ${pageNumber > 1 || page.next ? '' : html`hidden`}>Page ${count(pageNumber)}
    ${button('previous', 'Previous', pageNumber > 1)}${button('next', 'Next', page.next)}</p>`;
}

export function mountState(root, group, name) {
  render(
    root,
    html`<section class="panel"><header><h2>State by key</h2><span class="end">
    <input id="key" type="search" placeholder="Filter by exact key" aria-label="Filter by exact key">
    <button type="button" class="button" id="reset">Reset state</button></span></header>
    <div id="state"><p class="placeholder">Loading …</p></div></section>`,
  );
  const pipeline = baseOf(name);
  let cursors = [''], // The start of each page up to the current one.
    next = null,
    stream = '',
    loads = 0,
    timer = 0;

  const load = async () => {
    const requestId = ++loads,
      filters = { limit: PAGE_KEYS, stream, key: $('#key', root).value, cursor: cursors.at(-1) },
      query = new URLSearchParams(Object.entries(filters).filter(([, value]) => value));
    clearTimeout(timer);
    if (!document.hidden) {
      const page = await get(`/pipelines/${segments(group, pipeline)}/state?${query}`, TIMEOUT_MS).catch(e => e);
      if (requestId !== loads) return;
      const hasFailed = page instanceof Error;
      if (hasFailed) cursors = [''];
      next = page.next;
      render(
        $('#state'),
        hasFailed ? html`<p class="placeholder">${page.message}</p>` : pageView(page, stream, cursors.length),
      );
      if (page.status === 403) return;
    }
    timer = setTimeout(load, REFRESH_MS);
  };
  const goTo = list => {
    [cursors, next] = [list, null];
    load();
  };
  const reset = async () => {
    const effect = html`<p class="why">All open windows, counts and partial matches are discarded.
      This cannot be undone.</p>`;
    if (!(await confirm(`Reset state of ${pipeline}?`, effect, 'Reset state'))) return;
    await send('POST', `/pipeline-groups/${segments(group)}/reset-state?${new URLSearchParams({ pipeline })}`);
    notify('run', `The state of ${pipeline} was reset.`);
    if (root.isConnected) goTo(['']);
  };
  root.onclick = e => {
    const { id, dataset } = e.target.closest('button') || {};
    if (id === 'reset') attempt('reset the state', reset);
    else if (id === 'next' && next) goTo([...cursors, next]);
    else if (id === 'previous' && cursors.length > 1) goTo(cursors.slice(0, -1));
    else if (dataset?.stream) {
      stream = dataset.stream === stream ? '' : dataset.stream;
      goTo(['']);
    }
  };
  root.oninput = debounced(root, () => goTo(['']));
  load();
  return () => {
    loads++;
    clearTimeout(timer);
  };
}
