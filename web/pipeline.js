// Pipeline screen. Shows one pipeline's health, with tabs for its results, its program and inputs, and its state.
import { html, icon, render, rate, count, clock, plural, link, segments, $ } from './dom.js';
import {
  baseOf,
  describeLastMessage,
  isOneMachine,
  isStale,
  onWorker,
  replicas,
  state,
  total,
  watch,
  watchOperators,
  STATE_LABELS,
} from './store.js';
import { get } from './api.js';
import { highlight } from './vpl.js';
import { describeEvent, activities, describeActivity } from './activity.js';
import { mount as trace, stoppedButton } from './trace.js';
import { moveButton, pipelineButtons } from './actions.js';
import { conditionList } from './conditions.js';
import { mountResults } from './results.js';
import { describeStandby } from './standbys.js';
import { mountState } from './state.js';

const RETRY_MS = 1000;
const TABS = { results: 'Results', inputs: 'Program and inputs', state: 'State' };

export const title = ([group, name]) => `${group}/${name}`;

// Returns [headline, details] for the part of an activity that concerns the pipeline `path`.
function describeForPipeline(activity, path) {
  const move = activity.moves?.find(m => m.path === path);
  if (!move) return describeActivity(activity);
  if (!move.end)
    return [
      `Waiting to start on ${move.to}`,
      activity.worker ? `since ${activity.worker} was ${activity.verb}` : move.reason,
    ];
  const why = activity.worker
    ? `${move.after} ms after ${activity.worker} was ${activity.verb}: ${activity.why}`
    : `${move.reason === 'manual' ? 'manual migration' : move.reason}, ${move.after} ms`;
  return [`Moved to ${move.to}`, why];
}

// Links to the connectors that the pipeline cannot reach.
const connectorLinks = p =>
  [...(state.connections || [])]
    .filter(([name, { waiting }]) => waiting.includes(p.path) && state.connectors.some(c => c.name === name))
    .map(([name]) => html`<span><a href="${link('c', name)}">Connector ${name}</a> is not connected</span>`);

// The bar shows the progress of a backlog that is catching up, and otherwise the use of the buffer.
function backlogRow(b) {
  const bar =
    b.caught_up_in_ms === null
      ? html`<meter max="100" high="79" optimum="0" value="${b.buffer_percent}" aria-label="Buffer in use"></meter>`
      : html`<progress max="${b.peak_records}" value="${b.peak_records - b.records}" aria-label="Caught up"></progress>`;
  return html`<p class="facts backlog"><b>Backlog of ${b.connector ?? 'inputs'}</b>${bar}<span>${b.summary}</span></p>`;
}

const repeatedNote = n => html`<p class="facts" id="repeated">${plural(n, 'input')} arrived as a redelivery or with an old
  sequence number. Such an input can repeat a result if it was already processed.</p>`;

function siblings(p) {
  const all = replicas(p.group, p.base);
  const replicaLink = r => html`<a href="${link('p', r.group, r.name)}" ${
    r === p ? html`aria-current="page"` : ''
  }>
    ${icon(r.state, STATE_LABELS[r.state])} ${r.shard || r.name}${onWorker(r.worker_id)},
    ${rate(r.inRate)}/s</a>`;
  return all.length < 2
    ? ''
    : html`<p class="facts" id="replicas"><span>All <b>${all.length}</b> ${p.shard ? 'shards' : 'replicas'}:
    <b>${count(total(all, 'in'))}</b> in${p.shard ? '' : ' (counted once per receiving replica)'},
    <b>${count(total(all, 'out'))}</b> out</span>${all.map(replicaLink)}</p>`;
}

function head(p, { base, version }) {
  return html`<p class="crumb"><a href="#/pipelines">Pipelines</a> / <a href="${link('g', p.group)}"
    title="Version history and rollback">${p.group}</a></p>
    <div class="titled"><h1>${p.name}</h1>
    <span class="state">${icon(p.state)}${isStale() ? 'last known: ' : ''}${STATE_LABELS[p.state]}${
      p.isPaused && p.state !== 'held' ? ' and paused' : ''
    }${p.worker_id || isOneMachine() ? onWorker(p.worker_id) : ', unassigned'}</span>
      <span class="end">${moveButton(p)}<a data-key="edit" class="button"
        href="${link('deploy', p.group, base)}">Edit</a>${pipelineButtons(p)}</span></div>
    <p class="facts"><span><b>${rate(p.inRate)}</b>/s in</span><span><b>${rate(p.outRate)}</b>/s out</span>
      ${p.worker_id && p.lastMessage ? html`<span id="last">${describeLastMessage(p.lastMessage)}</span>` : ''}
      <span><b>${count(p.in)}</b> in, <b>${count(p.out)}</b> out since ${isOneMachine() ? 'the last start' : 'starting on this worker'}</span>
      ${
        p.filtered >= 0
          ? html`<span><b>${count(p.filtered)}</b> without output</span><span
            class="${p.errors ? 'bad' : ''}"><b>${count(p.errors)}</b> errors</span>
        <span><b>${count(p.rejected)}</b> rejected inputs</span>`
          : ''
      }<span><a href="${link('g', p.group)}">version ${version}</a>${
        isOneMachine() ? '' : `, epoch ${p.epoch}`
      }</span>
      ${isOneMachine() ? '' : html`<span id="standby">${describeStandby(p)}</span>`}${connectorLinks(p)}</p>
    ${p.repeated ? repeatedNote(p.repeated) : ''}
    ${(p.backlogs || []).map(backlogRow)}${siblings(p)}
    ${conditionList({ group: p.group, pipeline: p.name })}`;
}

// Splits a program into display rows of the form { line, isFirst, text, operators }. A source line with several
// operators gets one row per operator.
function layout({ source, operators }) {
  const byLine = Map.groupBy(operators, o => o.line);
  return source
    .replace(/\n$/, '')
    .split('\n')
    .flatMap((text, i) => {
      // Operator columns count Unicode code points.
      const chars = [...text],
        parts = [...Map.groupBy(byLine.get(i + 1) || [], o => o.column)].sort((a, b) => a[0] - b[0]);
      return (parts.length ? parts : [[1, []]]).map(([column, rowOperators], n) => ({
        line: i + 1,
        isFirst: !n,
        operators: rowOperators,
        text: (n ? '    ' : '') + chars.slice(n ? column - 1 : 0, parts[n + 1] && parts[n + 1][0] - 1).join(''),
      }));
    });
}

// Counts the events that entered and left a row's operators. A row in a declaration loop sums over all generated
// streams.
function flow(row, flowing) {
  const counted = row.operators.map(o => flowing.get(`${o.stream} ${o.position}`)).filter(Boolean),
    streams = [...Map.groupBy(counted, c => c.stream).values()];
  return counted.length
    ? {
        in: total(
          streams.map(s => s[0]),
          'events_in',
        ),
        out: total(
          streams.map(s => s.at(-1)),
          'events_out',
        ),
        steps: counted.map(c => `${c.stream}, ${c.operator}: ${count(c.events_in)} in, ${count(c.events_out)} out`),
      }
    : null;
}
const flowLabel = f =>
  f
    ? html`<span class="count" title="${f.steps.slice(0, 20).join('\n')}">${count(f.in)} in, ${count(f.out)} out</span>`
    : '';

// Renders the program with its counters. `ended` maps a line number to the number of traced inputs that stopped there.
// That number appears next to the line's first operator that emits fewer events than it receives.
function code(rows, { ended, flowing, markedLine }) {
  const flows = rows.map(row => flow(row, flowing)),
    filterRows = new Map();
  rows.forEach((row, i) => {
    if (!filterRows.has(row.line) && flows[i]?.in > flows[i]?.out && row.operators[0].name !== 'from')
      filterRows.set(row.line, i);
  });
  const isEnd = (row, i) =>
    ended.has(row.line) && (filterRows.has(row.line) ? filterRows.get(row.line) === i : row.isFirst);
  return html`<div class="code">${rows.map(
    (row, i) =>
      html`<div class="${row.line === markedLine ? 'marked' : ''}"><span>${row.isFirst ? row.line : ''}</span><code>${highlight(row.text)}</code><span class="counts">${
        isEnd(row, i) ? stoppedButton(ended.get(row.line), row.line) : ''
      }${flowLabel(flows[i])}</span></div>`,
  )}</div>`;
}
const program = (rows, counts, problem) =>
  html`<header><h2>Program</h2></header>${
    rows ? code(rows, counts) : html`<p class="empty pad">${problem || 'Loading …'}</p>`
  }`;

export function mount(root, [group, name, requestedTab, line]) {
  const tab = Object.hasOwn(TABS, requestedTab) ? requestedTab : 'results',
    path = `${group}/${name}`,
    shown = { base: baseOf(name), version: 0 };
  let rows = null,
    isDeleted = false,
    problem = '',
    retryTimer = 0,
    isUnmounted = false,
    loads = 0,
    loaded = null;
  const counts = { ended: new Map(), flowing: new Map(), markedLine: Number(line) };
  const tabLink = ([id, label]) =>
    html`<a href="${link('p', group, name, id)}" ${id === tab ? html`aria-current="page"` : ''}>${label}</a>`;
  render(
    root,
    html`<div id="head"></div><div id="body"><p class="tabs">${Object.entries(TABS).map(tabLink)}</p>
    <div id="tab"></div></div>`,
  );

  // Finds this group's event in an activity, which may cover several groups.
  const groupEvent = activity =>
    activity.raw.find(e => /^group_/.test(e.kind) && (e.detail?.name || e.subject.id) === group);
  const isRelevant = s =>
    s.path === path ||
    s.moves?.some(m => m.path === path) ||
    s.raw.some(e => e.detail?.group === group && e.detail?.pipeline === name) ||
    groupEvent(s);
  const historyRow = activity => {
    const [a, b] = describeForPipeline(
      groupEvent(activity) ? { ...activity, text: describeEvent(groupEvent(activity)), more: 0 } : activity,
      path,
    );
    return html`<li data-key="${activity.key}"><time>${clock(activity.at)}</time><span><b>${a}</b> ${b}</span></li>`;
  };
  const update = () => {
    if (isUnmounted) return; // Ignore responses that arrive after the user has left this screen.
    const p = state.byId.get(path),
      recent = activities(state.events).filter(isRelevant).slice(0, 8);
    render(
      $('#head'),
      !isDeleted && p
        ? head(p, shown)
        : html`<p class="crumb"><a href="#/pipelines">Pipelines</a></p><h1>${path}</h1>
          <p class="empty">${problem || 'Loading …'}</p>`,
    );
    $('#body').hidden = isDeleted;
    if (tab !== 'inputs') return;
    render($('#program'), program(rows, counts, problem));
    render(
      $('#past'),
      recent.length ? html`${recent.map(historyRow)}` : html`<li><span class="empty">No events.</span></li>`,
    );
  };
  const load = async () => {
    const requestId = ++loads;
    clearTimeout(retryTimer);
    const isFirst = !rows;
    try {
      const response = await get(`/pipelines/${segments(group, name)}/operators`);
      if (requestId !== loads) return;
      [rows, shown.version, isDeleted, problem] = [layout(response), response.version, false, ''];
    } catch (e) {
      if (requestId !== loads) return;
      isDeleted = e.status === 404;
      problem = e.message;
      if (!isDeleted && !isUnmounted) retryTimer = setTimeout(load, RETRY_MS);
    }
    update();
    if (isFirst && !isUnmounted) $('.code .marked')?.scrollIntoView({ block: 'nearest' });
  };
  // Reload the program when the epoch or status changes, because a new version may now be running.
  const reloadIfChanged = () => {
    const p = state.byId.get(path),
      now = `${p?.pipeline_id} ${p?.epoch} ${p?.status}`;
    if (now !== loaded) load();
    loaded = now;
    update();
  };
  const mountInputs = panel => {
    render(
      panel,
      html`<div class="two"><section class="panel" id="program"></section><section class="panel" id="live"></section>
      <section><h2>History</h2><ol class="brief" id="past"></ol></section></div>`,
    );
    const [stopTrace, showLine] = trace($('#live'), [group, name], rules => {
      counts.ended = new Map();
      for (const { line, n } of rules) counts.ended.set(line, (counts.ended.get(line) || 0) + n);
      render($('#program'), program(rows, counts, problem));
    });
    $('#program').onclick = e => {
      if (e.target.dataset.line) showLine(Number(e.target.dataset.line));
    };
    const stopCounters = watchOperators(path, operators => {
      counts.flowing = new Map(operators.map(o => [`${o.stream} ${o.position}`, o]));
      render($('#program'), program(rows, counts, problem));
    });
    return () => {
      stopTrace();
      stopCounters();
    };
  };
  const unmountTab = { results: mountResults, inputs: mountInputs, state: mountState }[tab]($('#tab'), group, name);
  reloadIfChanged();
  const stop = watch(reloadIfChanged);
  return () => {
    isUnmounted = true;
    stop();
    unmountTab();
    clearTimeout(retryTimer);
  };
}
