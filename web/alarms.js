// Alarms screen, the page of one alarm, and the alarm panel of the overview. The coordinator filters, sorts and pages
// the list, so the browser holds only one page.
import { html, icon, render, ago, clock, count, plural, link, segments, debounced, number, $ } from './dom.js';
import { display, displayKey, keepLargeIntegers } from './dom.js';
import { get, send } from './api.js';
import { baseOf } from './store.js';
import { attempt, confirm } from './actions.js';

const PAGE_ALARMS = 50,
  PAGE_TRANSITIONS = 20,
  OVERVIEW_ALARMS = 5,
  RULES_MAX = 12,
  UNAVAILABLE_MAX = 3,
  TEXT_MAX = 300,
  REFRESH_MS = 3000,
  TIMEOUT_MS = 10000;

export const title = () => 'Alarms';

// Requests `path()` repeatedly while the page is visible, and passes the response or the error to `show`.
function poll(path, show) {
  let loads = 0,
    timer = 0;
  const stop = () => {
    loads++;
    clearTimeout(timer);
  };
  const reload = async () => {
    stop();
    const requestId = loads;
    if (!document.hidden) {
      const response = await get(path(), TIMEOUT_MS, keepLargeIntegers).catch(e => e);
      if (requestId !== loads) return;
      show(response);
    }
    timer = setTimeout(reload, REFRESH_MS);
  };
  reload();
  return { reload, stop };
}

// ---- The list ----
const shortened = text => (text.length > TEXT_MAX ? `${text.slice(0, TEXT_MAX)}…` : text);
const keyOf = a => (a.key === null ? '–' : displayKey(a.key) || '""');
const pairs = object =>
  typeof object === 'string'
    ? object
    : Object.entries(object)
        .map(([name, value]) => `${name}: ${display(value)}`)
        .join(', ');
const eventAge = a => (a.event_age_ms === null ? 'none' : `${ago(0, a.event_age_ms)} ago`);
const ruleLink = a => html`<a href="${link('p', a.group, a.pipeline, 'inputs', a.line)}">${a.group}/${a.pipeline}</a>`;

// The levels of common values of the label `severity`. Other values are neutral.
const SEVERITIES = {
  critical: /^(critical|crit|fatal|emergency|emerg|alert|disaster|urgent|page|p1)$/i,
  major: /^(error|err|major|high|severe|p2)$/i,
  warning: /^(warning|warn|minor|medium|moderate|average|p3)$/i,
  info: /^(info|information|informational|notice|low|p4|p5)$/i,
};
function severityOf({ labels }) {
  if (labels.severity === undefined) return '';
  const text = shortened(display(labels.severity)),
    level = Object.keys(SEVERITIES).find(name => SEVERITIES[name].test(text.trim())) ?? 'other';
  return html`<span class="severity ${level}">${text}</span>`;
}
const otherLabels = ({ labels }) =>
  typeof labels === 'string' ? labels : pairs(Object.fromEntries(Object.entries(labels).filter(([name]) => name !== 'severity')));

const STATE_ICONS = { active: 'bell', clearing: 'wait', raised: 'bell', cleared: 'run', removed: 'no' };
const stateOf = a => html`<span class="state">${icon(STATE_ICONS[a.state])}${a.state}</span>`;

// Rounds a long fraction, such as that of an average.
const briefly = value => (typeof value === 'number' && value % 1 && Math.abs(value) < 1e6 ? number(value) : display(value));
const reading = ([name, value]) =>
  html`<span class="reading" title="${shortened(display(value))}">${name}: <b>${
    value === null ? 'unknown' : shortened(briefly(value))
  }</b></span> `;
// An alarm without `when` reads only the time since its last event.
const readings = (a, conditions) =>
  a.conditions?.some(c => c.name === 'when')
    ? Object.entries(Object.assign({}, ...conditions.map(c => c.values))).map(reading)
    : reading(['last event', eventAge(a)]);
const conditionsOf = a =>
  a.conditions
    ? html`${readings(a, a.conditions)}<small>${shortened(a.conditions.map(c => `${c.name}: ${c.expression}`).join(', '))}</small>`
    : '';

// A column is [heading, class, cell]. It is left out if all its cells are empty.
const COLUMNS = {
  key: ['Key', '', a => shortened(keyOf(a))],
  severity: ['Severity', '', severityOf],
  conditions: ['Latest values and conditions', 'explained', conditionsOf],
  labels: ['Labels', 'why', a => shortened(otherLabels(a))],
  raised: ['Raised', '', a => html`<span title="${clock(a.since)}">${ago(a.since)} ago${a.state === 'clearing' ? ', clearing' : ''}</span>`],
  event: ['Last event', 'wide', eventAge],
  transition: ['Transition', '', stateOf],
  time: ['Time', '', a => html`<time title="${ago(a.since)} ago">${clock(a.since)}</time>`],
  rule: ['Rule', '', ruleLink],
};
function listTable(list, kind, names, markOf) {
  const columns = names.map(name => COLUMNS[name]).filter(([, , cell]) => list.some(cell));
  const row = a => html`<tr data-key="${a.id}${a.number}"><th scope="row">${markOf?.(a)}
    <a href="${link('alarms', a.id)}">${a.alarm}</a></th>${columns.map(([, style, cell]) => html`<td class="${style}">${cell(a)}</td>`)}</tr>`;
  return html`<div class="scroll" tabindex="0" data-key="list"><table class="data listing ${kind}"><thead><tr><th>Alarm</th>${columns.map(
    ([heading]) => html`<th>${heading}</th>`,
  )}</tr></thead><tbody>${list.map(row)}</tbody></table></div>`;
}
const alarmTable = list =>
  listTable(list, 'alarms', ['key', 'severity', 'conditions', 'labels', 'raised', 'event', 'rule'], a => icon(STATE_ICONS[a.state], a.state));

// Links to the rules with the most active alarms. The shards of a pipeline count as one rule.
function ruleChips(counts) {
  const rules = [...Map.groupBy(counts, c => link('alarms', c.group, baseOf(c.pipeline), c.alarm))]
    .map(([href, list]) => ({ ...list[0], href, active: list.reduce((sum, c) => sum + c.active, 0) }))
    .filter(rule => rule.active)
    .sort((a, b) => b.active - a.active || a.href.localeCompare(b.href));
  const chip = r =>
    html`<a class="chip" href="${r.href}" title="${r.group}/${baseOf(r.pipeline)}">${r.alarm} <b>${count(r.active)}</b></a>`;
  const more = rules.length > RULES_MAX ? html`<span class="why">and ${rules.length - RULES_MAX} more</span>` : '';
  return rules.length ? html`<div class="chips" data-key="rules">${rules.slice(0, RULES_MAX).map(chip)}${more}</div>` : '';
}

function unavailableNote(list) {
  const line = u => html`<p>${icon('degraded')} The alarms of <a href="${link('p', u.group, u.pipeline)}">${u.group}/${
    u.pipeline
  }</a> are not included: ${u.error}</p>`;
  const more = list.length - UNAVAILABLE_MAX;
  return list.length
    ? html`<div class="pad missing" data-key="missing">${list.slice(0, UNAVAILABLE_MAX).map(line)}${
        more > 0 ? html`<p>${plural(more, 'more pipeline')} could not be read.</p>` : ''
      }</div>`
    : '';
}

function blindNote(list = []) {
  const names = list.slice(0, RULES_MAX).map(b => `${b.alarm}: ${shortened(keyOf(b))}`),
    more = list.length > RULES_MAX ? ` and ${count(list.length - RULES_MAX)} more` : '';
  return list.length
    ? html`<div class="pad missing" data-key="blind"><p>${icon('degraded')} These keys are not monitored, because their
      recent events could not be judged. ${names.join(', ')}${more}</p></div>`
    : '';
}

// An incomplete list never claims that there are no alarms.
function headline({ total, unavailable }, noun = 'active alarm') {
  if (!unavailable.length) return total ? plural(total, noun) : `No ${noun}s`;
  return total ? `At least ${plural(total, noun)}` : 'Alarm status unknown';
}

// Renders the newest alarms into `root`. `onHeadline` receives [icon, text], or null if no rule has an alarm.
export function mountNewestAlarms(root, onHeadline) {
  let hasRules = false;
  const show = response => {
    const page = response instanceof Error ? null : response,
      isQuiet = page && !page.total && !page.unavailable.length;
    if (page) hasRules = page.counts.length + page.unavailable.length > 0;
    root.hidden = !page || isQuiet;
    if (page)
      render(
        root,
        html`<header><h2>Newest alarms</h2><a class="end" href="#/alarms">All alarms</a></header>
        ${unavailableNote(page.unavailable)}${ruleChips(page.counts)}${page.total ? alarmTable(page.alarms) : ''}`,
      );
    const mark = isQuiet ? 'run' : page?.total ? 'bell' : 'degraded';
    onHeadline(hasRules ? [mark, page ? headline(page) : 'Alarm status unknown'] : null);
  };
  return poll(() => `/alarms?limit=${OVERVIEW_ALARMS}`, show).stop;
}

function emptyList(page, isFiltered) {
  if (page.unavailable.length) return '';
  if (page.counts.length || isFiltered)
    return html`<p class="placeholder">${isFiltered ? 'No active alarm matches.' : 'All alarms are clear.'}</p>`;
  return html`<p class="placeholder"><span>No rule has an alarm yet. Add one with
    <code>.partition_by(id).alarm(when: celsius > 80)</code>.</span>
    <a class="button" href="#/deploy">Create a pipeline</a></p>`;
}

// Polls one page of the list with the `filters()` into `root`. `view` returns the markup of a page or an error.
function mountPages(root, filters, view) {
  let cursors = [''], // The start of each page up to the current one.
    next = null;
  const path = () =>
    `/alarms?${new URLSearchParams(Object.entries({ ...filters(), cursor: cursors.at(-1) }).filter(([, value]) => value))}`;
  const button = (name, label, isEnabled) =>
    html`<button type="button" class="button" name="${name}" ${isEnabled ? '' : html`disabled`}>${label}</button>`;
  const show = page => {
    next = page.next;
    render(
      root,
      html`${view(page)}<p class="pager" data-key="pager" ${cursors.length > 1 || next ? '' : html`hidden`}>Page
      ${count(cursors.length)} ${button('previous', 'Newer', cursors.length > 1)}${button('next', 'Older', next)}</p>`,
    );
  };
  const { reload, stop } = poll(path, show);
  const goTo = list => {
    [cursors, next] = [list, null];
    reload();
  };
  root.onclick = ({ target }) => {
    if (target.name === 'next' && next) goTo([...cursors, next]);
    else if (target.name === 'previous' && cursors.length > 1) goTo(cursors.slice(0, -1));
  };
  return { restart: () => goTo(['']), stop };
}

const TRANSITIONS = html`<section class="panel" id="transitions" tabindex="-1" aria-label="Recent transitions" hidden></section>`;

// `onPage` receives each response.
function mountTransitions(root, filters, onPage) {
  const view = page => {
    onPage?.(page);
    root.hidden = page instanceof Error; // The list of active alarms shows the error.
    if (root.hidden) return '';
    return html`<header><h2>Recent transitions</h2><span class="why">among the last 100 outputs of each rule</span></header>${
      page.total
        ? listTable(page.alarms, 'transitions', ['key', 'severity', 'transition', 'time', 'labels', 'rule'])
        : html`<p class="placeholder">None${page.unavailable.length ? ' in the rules that could be read' : ''}.</p>`
    }`;
  };
  return mountPages(root, () => ({ ...filters(), transitions: true, limit: PAGE_TRANSITIONS }), view);
}

function mountList(root, [group, pipeline, alarm]) {
  render(
    root,
    html`<h1 id="total">Alarms</h1><div class="tools">
    <input id="search" type="search" placeholder="Search alarms, keys and labels" aria-label="Search alarms">
    ${alarm ? html`<span><b>${alarm}</b> in ${group}/${pipeline}</span><a class="chip" href="#/alarms">Show all rules</a>` : ''}
    <button type="button" class="chip" id="to-transitions" hidden>Go to the transitions</button>
    </div><section class="panel" id="alarms"><p class="placeholder">Loading …</p></section>${TRANSITIONS}`,
  );
  const filters = () => ({ group, pipeline, alarm, search: $('#search', root).value.trim() });
  const view = page => {
    const hasFailed = page instanceof Error,
      isFiltered = Boolean(alarm || filters().search);
    $('#total').textContent = hasFailed ? 'Alarms' : headline(page, isFiltered ? 'matching alarm' : undefined);
    // The transitions are of no interest until a rule has an alarm.
    $('#alarms').classList.toggle('unused', !page.counts?.length);
    $('#to-transitions').hidden = !(page.alarms?.length > OVERVIEW_ALARMS);
    return hasFailed
      ? html`<p class="placeholder">${page.message}</p>`
      : html`${unavailableNote(page.unavailable)}${blindNote(page.blind)}${alarm ? '' : ruleChips(page.counts)}${
          page.total ? alarmTable(page.alarms) : emptyList(page, isFiltered)
        }`;
  };
  const lists = [
    mountPages($('#alarms'), () => ({ ...filters(), limit: PAGE_ALARMS }), view),
    mountTransitions($('#transitions'), filters),
  ];
  $('#to-transitions').onclick = () => $('#transitions').focus();
  $('#search').oninput = debounced($('#search'), () => lists.forEach(list => list.restart()));
  return () => lists.forEach(list => list.stop());
}

// ---- One alarm ----
function fieldTable(object, emptyText) {
  const row = ([name, value]) => html`<tr><th scope="row">${name}</th><td>${display(value)}</td></tr>`;
  if (typeof object === 'string') return html`<p class="pad wrapped"><code>${object}</code></p>`;
  return Object.keys(object ?? {}).length
    ? html`<table class="data values"><tbody>${Object.entries(object).map(row)}</tbody></table>`
    : html`<p class="placeholder">${emptyText}</p>`;
}

const heading = (a, state, actions) => html`<div class="titled"><h1>${a.alarm}${a.key === null ? '' : `: ${shortened(keyOf(a))}`}</h1>
  ${severityOf(a)}${state}<span class="end">${actions}</span></div>`;

function conditionPanel(a) {
  const row = c => html`<tr><th scope="row">${c.name}</th><td><code>${c.expression}</code></td><td>${readings(a, [c])}</td></tr>`;
  const origin = 'event' in a ? 'These are the latest values. A replay shows those at the raise.' : 'Values require an operator key.';
  return html`<section class="panel" id="tests"><header><h2>Conditions</h2><span class="why">${origin}</span></header>
    <table class="data"><thead><tr><th>Parameter</th><th>Expression</th><th>Latest values</th></tr></thead>
    <tbody>${(a.conditions ?? []).map(row)}</tbody></table></section>`;
}

const summary = a => html`${heading(a, stateOf(a), html`<button type="button" class="button" id="remove">Remove</button>`)}
  <p class="facts"><span>Raised <b>${ago(a.since)}</b> ago, at ${clock(a.since)}</span>
  <span>Rule ${ruleLink(a)}, line ${a.line}</span><span>Id <code>${a.id}</code></span></p>${conditionPanel(a)}`;

const endedSummary = a => html`${heading(a, a.state === 'raised' ? '' : stateOf(a))}
  <p class="facts"><span>This alarm is no longer active.</span><span>Rule ${ruleLink(a)}, line ${a.line}</span></p>`;

const details = a => html`<section class="panel" id="event"><header><h2>Last event</h2>${
  a.event_age_ms === null ? '' : html`<span class="why">${eventAge(a)}</span>`
}${a.topic ? html`<code class="end">${a.topic}</code>` : ''}</header>${fieldTable(
  a.event,
  'event' in a ? 'No event is stored for this key.' : 'Events require an operator key.',
)}</section>
  <section class="panel" id="labels"><header><h2>Labels</h2></header>${fieldTable(a.labels, 'No labels.')}</section>`;

// An alarm that has ended is identified by its latest transition, so it can still be replayed.
function mountAlarm(root, id) {
  const path = `/alarms/${segments(id)}`;
  render(
    root,
    html`<p class="crumb"><a href="#/alarms">Alarms</a></p><div id="alarm"><div id="summary"><h1>Alarm</h1></div>
    <section class="panel" id="alarm-replay" hidden></section><div class="two" id="details"></div>${TRANSITIONS}</div>`,
  );
  const panel = $('#alarm-replay');
  let response = null,
    known = null,
    replay = null;
  const show = () => {
    if (!response) return;
    const isActive = !(response instanceof Error),
      problem = response.status === 404 ? 'This alarm is no longer active.' : response.message;
    if (isActive) known = { ...response, state: 'raised' };
    if (isActive) render($('#summary'), summary(response));
    else if (known && response.status === 404) render($('#summary'), endedSummary(known));
    else render($('#summary'), html`<h1>Alarm</h1><p class="why">${problem}</p>`);
    render($('#details'), isActive ? details(response) : html``);
    panel.hidden = !known;
    if (known) replay ||= import('./replay.js').then(module => panel.isConnected && module.mountReplay(panel, known));
  };
  const onTransitions = page => {
    known = page.alarms?.[0] ?? known;
    show();
  };
  const remove = async () => {
    const screen = location.hash,
      effect = html`<p class="why">Use this for a retired device. The rule emits <code>removed</code> and forgets the
        key. The alarm is raised again if its cause returns.</p>`;
    if (!(await confirm('Remove this alarm?', effect, 'Remove'))) return;
    await send('DELETE', path);
    if (location.hash === screen) location.hash = '#/alarms';
  };
  $('#alarm').onclick = ({ target }) => {
    if (target.id === 'remove') attempt('remove the alarm', remove);
  };
  const onAlarm = next => {
    response = next;
    show();
  };
  const polls = [poll(() => path, onAlarm), mountTransitions($('#transitions'), () => ({ id }), onTransitions)];
  return () => {
    for (const { stop } of polls) stop();
    replay?.then(close => close && close());
  };
}

export const mount = (root, names) => (names.length === 1 ? mountAlarm(root, names[0]) : mountList(root, names));
