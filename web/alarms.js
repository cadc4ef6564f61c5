// Alarms screen, the page of one alarm, and the alarm panel of the overview. The coordinator filters, sorts and pages
// the list, so the browser holds only one page.
import { html, icon, render, ago, clock, count, plural, link, segments, display, debounced, $ } from './dom.js';
import { get, send } from './api.js';
import { baseOf } from './store.js';
import { attempt, confirm } from './actions.js';

const PAGE_ALARMS = 50,
  OVERVIEW_ALARMS = 5,
  RULES_MAX = 12,
  UNAVAILABLE_MAX = 3,
  TEXT_MAX = 300,
  REFRESH_MS = 3000,
  TIMEOUT_MS = 10000;

export const title = () => 'Alarms';

// A JavaScript number would round a 64-bit device id.
const keepLargeIntegers = (_, value, context) =>
  Number.isInteger(value) && !Number.isSafeInteger(value) && context ? JSON.rawJSON(context.source) : value;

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
const keyOf = a => (a.key === null ? '–' : display(a.key) || '""');
const pairs = object =>
  typeof object === 'string'
    ? object
    : Object.entries(object)
        .map(([name, value]) => `${name}: ${display(value)}`)
        .join(', ');
const eventAge = a => (a.event_age_ms === null ? 'none' : `${ago(0, a.event_age_ms)} ago`);
const ruleLink = a => html`<a href="${link('p', a.group, a.pipeline, 'inputs', a.line)}">${a.group}/${a.pipeline}</a>`;

const alarmRow = a => html`<tr data-key="${a.id}"><th scope="row">${icon(a.state === 'clearing' ? 'wait' : 'bell', a.state)}
  <a href="${link('alarms', a.id)}">${a.alarm}</a></th><td>${shortened(keyOf(a))}</td>
  <td class="why">${shortened(pairs(a.labels))}</td><td title="${clock(a.since)}">${ago(a.since)} ago${
    a.state === 'clearing' ? ', clearing' : ''
  }</td><td>${a.event_age_ms === null ? 'none' : html`<a href="${link('alarms', a.id)}">${eventAge(a)}</a>`}</td>
  <td>${ruleLink(a)}</td></tr>`;

const alarmTable = alarms => html`<div class="scroll" tabindex="0" data-key="list"><table class="data alarms"><thead><tr>${[
  'Alarm',
  'Key',
  'Labels',
  'Raised',
  'Last event',
  'Rule',
].map(h => html`<th>${h}</th>`)}</tr></thead><tbody>${alarms.map(alarmRow)}</tbody></table></div>`;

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

function pager(page, pageNumber) {
  const button = (id, label, isEnabled) =>
    html`<button type="button" class="button" id="${id}" ${isEnabled ? '' : html`disabled`}>${label}</button>`;
  return html`<p class="pager" data-key="pager" ${pageNumber > 1 || page.next ? '' : html`hidden`}>Page ${count(pageNumber)}
    ${button('previous', 'Newer', pageNumber > 1)}${button('next', 'Older', page.next)}</p>`;
}

function mountList(root, [group, pipeline, alarm]) {
  render(
    root,
    html`<h1 id="total">Alarms</h1><div class="tools">
    <input id="search" type="search" placeholder="Search alarms, keys and labels" aria-label="Search alarms">
    ${alarm ? html`<span><b>${alarm}</b> in ${group}/${pipeline}</span><a class="chip" href="#/alarms">Show all rules</a>` : ''}
    </div><section class="panel" id="alarms"><p class="placeholder">Loading …</p></section>`,
  );
  let cursors = [''], // The start of each page up to the current one.
    next = null;
  const search = () => $('#search', root).value.trim();
  const path = () => {
    const filters = { limit: PAGE_ALARMS, group, pipeline, alarm, search: search(), cursor: cursors.at(-1) };
    return `/alarms?${new URLSearchParams(Object.entries(filters).filter(([, value]) => value))}`;
  };
  const goTo = list => {
    [cursors, next] = [list, null];
    reload();
  };
  const show = page => {
    const hasFailed = page instanceof Error,
      isFiltered = Boolean(alarm || search());
    next = page.next;
    $('#total').textContent = hasFailed ? 'Alarms' : headline(page, isFiltered ? 'matching alarm' : undefined);
    render(
      $('#alarms'),
      hasFailed
        ? html`<p class="placeholder">${page.message}</p>`
        : html`${unavailableNote(page.unavailable)}${blindNote(page.blind)}${alarm ? '' : ruleChips(page.counts)}${
            page.total ? alarmTable(page.alarms) : emptyList(page, isFiltered)
          }${pager(page, cursors.length)}`,
    );
  };
  const { reload, stop } = poll(path, show);
  $('#alarms').onclick = ({ target }) => {
    if (target.id === 'next' && next) goTo([...cursors, next]);
    else if (target.id === 'previous' && cursors.length > 1) goTo(cursors.slice(0, -1));
  };
  $('#search').oninput = debounced($('#search'), () => goTo(['']));
  return stop;
}

// ---- One alarm ----
function fieldTable(object, emptyText) {
  const row = ([name, value]) => html`<tr><th scope="row">${name}</th><td>${display(value)}</td></tr>`;
  if (typeof object === 'string') return html`<p class="pad wrapped"><code>${object}</code></p>`;
  return Object.keys(object ?? {}).length
    ? html`<table class="data values"><tbody>${Object.entries(object).map(row)}</tbody></table>`
    : html`<p class="placeholder">${emptyText}</p>`;
}

const details = a => html`<div class="titled"><h1>${a.alarm}${a.key === null ? '' : `: ${shortened(keyOf(a))}`}</h1>
  <span class="state">${icon(a.state === 'clearing' ? 'wait' : 'bell')}${a.state}</span>
  <span class="end"><button type="button" class="button" id="remove">Remove</button></span></div>
  <p class="facts"><span>Raised <b>${ago(a.since)}</b> ago, at ${clock(a.since)}</span>
  <span>Rule ${ruleLink(a)}, line ${a.line}</span><span>Id <code>${a.id}</code></span></p>
  <div class="two"><section class="panel" id="event"><header><h2>Last event</h2>${
    a.event_age_ms === null ? '' : html`<span class="why">${eventAge(a)}</span>`
  }${a.topic ? html`<code class="end">${a.topic}</code>` : ''}</header>${fieldTable(
    a.event,
    'event' in a ? 'No event is stored for this key.' : 'Events require an operator key.',
  )}</section>
  <section class="panel" id="labels"><header><h2>Labels</h2></header>${fieldTable(a.labels, 'No labels.')}</section></div>`;

function mountAlarm(root, id) {
  const path = `/alarms/${segments(id)}`;
  render(root, html`<p class="crumb"><a href="#/alarms">Alarms</a></p><div id="alarm"><h1>Alarm</h1></div>`);
  const show = a =>
    render(
      $('#alarm'),
      a instanceof Error
        ? html`<h1>Alarm</h1><p class="why">${a.status === 404 ? 'This alarm is no longer active.' : a.message}</p>`
        : details(a),
    );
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
  return poll(() => path, show).stop;
}

export const mount = (root, names) => (names.length === 1 ? mountAlarm(root, names[0]) : mountList(root, names));
