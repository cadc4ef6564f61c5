// Renders health conditions. The coordinator decides which conditions apply, and provides their texts.
import { html, icon, ago, plural, capitalized, link, segments } from './dom.js';
import { send } from './api.js';
import { attempt } from './actions.js';
import { refresh, state } from './store.js';

const SEVERITIES = ['failing', 'degraded', 'info'],
  NAMES_MAX = 3;

// Texts mark commands with backticks.
const withCode = text => text.split('`').map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

const subjectOf = c => c.file ?? (c.connector ? `connector ${c.connector}` : `${c.group}/${c.pipeline}`);
// Returns the pipelines that a condition concerns. A connector's condition has several.
const affectedBy = c => c.affected || [c];

function subjects(list) {
  if (list[0].file) return html` <code>${[...new Set(list.map(subjectOf))].join(', ')}</code>`;
  const name = c => html`<a href="${c.connector ? link('connectors', c.connector) : link('p', c.group, c.pipeline)}">${subjectOf(c)}</a>`,
    more = list.length - NAMES_MAX;
  return html`${list.slice(0, NAMES_MAX).map(name)}${
    more > 0 ? html`<a href="${link('pipelines', list[0].type)}">and ${more} more</a>` : ''
  }`;
}

// Renders conditions with the same problem, using the cause and fix of the first. Information starts collapsed.
function problem(list, pipeline) {
  const [c] = list,
    total = list.reduce((sum, each) => sum + each.count, 0),
    [since] = list.map(each => each.since).sort();
  const detail = (label, text) => (text ? html`<dt>${label}</dt><dd>${withCode(text)}</dd>` : '');
  const cause = list.some(each => each.cause !== c.cause) && c.cause ? `${subjectOf(c)}: ${c.cause}` : c.cause;
  const head = html`<b>${capitalized(c.problem)}</b>${pipeline ? '' : subjects(list)}
      <span class="why">${total && c.unit ? `${plural(total, c.unit)}, ` : ''}began ${ago(since)} ago</span>`;
  const body = label =>
    html`<dl>${detail('Cause', cause)}${detail('Impact', pipeline && c.impact)}${detail(label, c.fix)}</dl>`;
  return c.severity === 'info' && pipeline
    ? html`<details><summary>${head}</summary>${body('Advice')}</details>`
    : html`<p>${head}</p>${body(c.severity === 'info' ? 'Advice' : 'Fix')}`;
}

// Renders conditions of one type as one row.
function row(list, { group, pipeline }) {
  const [c] = list,
    problems = [...Map.groupBy(list, each => each.problem).values()].map(same => problem(same, pipeline));
  return html`<li data-key="${c.type}" class="${c.severity}">${icon(c.severity, c.severity === 'info' ? 'information' : c.severity)}<div>${problems}</div>${
    list.some(each => each.acknowledgeable)
      ? html`<button type="button" class="button" data-acknowledge="${c.type}" data-group="${group}"
          data-pipeline="${pipeline}">Acknowledge</button>`
      : ''
  }</li>`;
}

// `perun doctor` still lists such a note, for example that an idle Mosquitto has not published its count of drops.
const isHarmless = c => c.severity === 'info' && c.cause?.includes('; this is harmless');

const inScope = ({ group, pipeline }) =>
  state.conditions.filter(
    c =>
      (pipeline || c.file || c.severity !== 'info') &&
      !isHarmless(c) &&
      affectedBy(c).some(p => (!group || p.group === group) && (!pipeline || p.pipeline === pipeline)),
  );

// Lists the conditions of the cluster, a group or a pipeline, worst first. Information is listed only for a pipeline
// and for the files of `perun run`.
export function conditionList(scope = {}) {
  const rank = ([c]) => SEVERITIES.indexOf(c.severity),
    byType = [...Map.groupBy(inScope(scope), c => c.type).values()].sort((a, b) => rank(a) - rank(b));
  return html`<ul class="conditions" data-key="conditions" aria-label="Health conditions">${byType.map(list =>
    row(list, scope),
  )}</ul>`;
}

// Handles a click on a button from conditionList().
export function acknowledge(button) {
  const { acknowledge: type, pipeline } = button.dataset,
    query = new URLSearchParams({ type, ...(pipeline && { pipeline }) }),
    shown = inScope(button.dataset).filter(c => c.type === type);
  attempt('acknowledge the condition', async () => {
    for (const group of new Set(shown.map(c => button.dataset.group || affectedBy(c)[0].group)))
      await send('POST', `/pipeline-groups/${segments(group)}/acknowledge?${query}`);
    await refresh();
  });
}
