// Confirmation dialogs, result messages, and the operations on groups and pipelines that several screens offer.
import { html, icon, render, link, options, plural, segments, capitalized, $ } from './dom.js';
import { get, send } from './api.js';
import { describeLosses, listLosses } from './changes.js';
import { baseOf, refresh, state } from './store.js';

// Shows a modal dialog. Resolves to true if the user chooses `action`. Leaving the screen cancels the dialog.
export function confirm(question, body, action) {
  const dialog = $('#confirm');
  if (dialog.open) return Promise.resolve(false);
  dialog.replaceChildren();
  render(
    dialog,
    html`<h2 id="question">${question}</h2>${body}<p class="fields">
    <button type="button" class="button danger" id="sure">${action}</button>
    <button type="button" class="button" id="stay" autofocus>Cancel</button></p>`,
  );
  dialog.showModal();
  return new Promise(resolve => {
    // The close event of the previous question can arrive after this one has opened.
    dialog.onclose = () => dialog.open || resolve(false);
    dialog.onclick = ({ target }) => {
      if (!target.matches('button')) return;
      resolve(target.id === 'sure');
      dialog.close();
    };
  });
}

// Sends an edit. If the coordinator refuses to discard state, asks about the losses unless `accepted` has them all, and
// repeats the edit with the consent. `accepted` are entries of a dry run. Resolves to null if the user declines.
export async function sendEdit(accepted, method, path, body, headers) {
  const screen = location.hash;
  try {
    return await send(method, path, body, headers);
  } catch (error) {
    if (error.body?.requires !== 'allow_state_reset') throw error;
    const { pipelines } = error.body,
      known = new Set(listLosses(accepted).map(String));
    if (listLosses(pipelines).every(loss => known.has(String(loss))))
      return send(method, `${path}${path.includes('?') ? '&' : '?'}allow_state_reset=true`, body, headers);
    const isAccepted =
      location.hash === screen && (await confirm('Reset state?', describeLosses(pipelines), 'Reset state and continue'));
    return isAccepted ? sendEdit(pipelines, method, path, body, headers) : null;
  }
}

// Shows a message until the user dismisses it, starts another operation or leaves the screen.
export function notify(mark, text) {
  render(
    $('#toast'),
    html`<p>${icon(mark)}<span>${text}</span><button type="button" class="chip">Dismiss</button></p>`,
  );
  $('#toast button').onclick = dismiss;
}
export const dismiss = () => $('#toast').replaceChildren();

// Runs `work` and reports a failure. `description` completes the sentence "Could not ...".
export async function attempt(description, work) {
  dismiss();
  try {
    await work();
  } catch (e) {
    notify('fail', `Could not ${description}: ${e.message}${e.body?.used_by ? ` by ${e.body.used_by.join(', ')}` : ''}`);
  }
}

const pipelinesOf = group => state.pipelines.filter(p => p.group === group);
const countPipelines = group => new Set(pipelinesOf(group).map(p => p.base)).size;

// Sends a DELETE, and asks again if it would discard a backlog or the end of an alarm. Leaves the screen unless the user cancels.
async function remove(path, name, destination) {
  const screen = location.hash;
  try {
    await send('DELETE', path);
  } catch (error) {
    if (error.body?.code !== 'confirmation_required') throw error;
    const loss = html`<p class="why">${error.message.split('. ')[0]}.</p>`;
    if (!(await confirm(`Discard the backlog of ${name}?`, loss, 'Discard and delete'))) return;
    await send('DELETE', `${path}?discard_backlog=true`);
  }
  if (location.hash === screen) location.hash = destination;
}

// Each operation applies to one pipeline, or to the whole group if `pipeline` is empty.
const nameOf = (group, pipeline) => (pipeline ? `${group}/${pipeline}` : group);
const post = (route, group, pipeline) =>
  send('POST', `/pipeline-groups/${segments(group)}/${route}${pipeline ? `?pipeline=${segments(pipeline)}` : ''}`);

const targetsOf = p => state.workers.filter(w => w.status === 'ready' && w.id !== p.worker_id).map(w => w.id);

const OPERATIONS = {
  async move(group, pipeline) {
    const name = nameOf(group, pipeline),
      p = state.byId.get(name),
      { placements } = await get(`/pipeline-groups/${segments(group)}`),
      feed = placements.find(each => each.pipeline_name === pipeline)?.feed_id,
      others = feed ? placements.filter(each => each.feed_id === feed).length - 1 : 0;
    const choice = html`<p class="why">${p.worker_id ? `It runs on ${p.worker_id}.` : ''}
      ${others ? `It shares a feed with ${plural(others, 'other pipeline')}, which will move too.` : ''}</p>
      <p class="fields"><label>Worker<select id="target" autofocus>${options(targetsOf(p))}</select></label></p>`;
    if (!(await confirm(`Move ${name}?`, choice, 'Move'))) return;
    await send('POST', `/pipelines/${segments(group, pipeline)}/migrate`, { target_worker_id: $('#target').value });
  },
  async pause(group, pipeline) {
    const name = nameOf(group, pipeline),
      effect = html`<p class="why">This pauses ${pipeline ? 'only this pipeline' : plural(countPipelines(group), 'pipeline')}.
        A paused pipeline keeps its state, but computes no results and neither raises nor clears alarms. Messages wait
        until you resume it, within the limits of its buffer or broker.</p>`;
    if (!(await confirm(`Pause ${name}?`, effect, 'Pause'))) return;
    const { status, placements, notes = [] } = await post('pause', group, pipeline),
      isPending = pipeline
        ? placements.some(p => p.pause_pending && baseOf(p.pipeline_name) === pipeline)
        : status === 'deploying',
      outcome = isPending ? `Pausing ${name}. Its workers have not confirmed yet` : `Paused ${name}`;
    notify('held', [outcome, ...notes].map(note => capitalized(note).replace(/\.?$/, '.')).join(' '));
  },
  resume: (group, pipeline) => post('resume', group, pipeline),
  async delete(group, pipeline) {
    const name = nameOf(group, pipeline),
      effect = pipeline
        ? `This stops the pipeline and discards its state. The other pipelines of ${group} keep running.`
        : `This stops ${plural(countPipelines(group), 'pipeline')}, and discards the state and version history. It cannot be undone.`;
    if (!(await confirm(`Delete ${name}?`, html`<p class="why">${effect}</p>`, 'Delete'))) return;
    if (pipeline) await remove(`/pipelines/${segments(group, pipeline)}`, name, link('g', group));
    else await remove(`/pipeline-groups/${segments(group)}`, name, '#/pipelines');
  },
};

function button(operation, group, pipeline = '') {
  const suffix = !pipeline && countPipelines(group) > 1 ? ' group' : '';
  return html`<button type="button" class="button" data-operation="${operation}" data-group="${group}"
    data-pipeline="${pipeline}">${capitalized(operation)}${suffix}</button>`;
}

export const moveButton = p =>
  targetsOf(p).length
    ? html`<button type="button" class="button" data-key="move" data-operation="move" data-group="${p.group}"
      data-pipeline="${p.name}">Move to …</button>`
    : '';

export function groupButtons(group) {
  const [first] = pipelinesOf(group);
  return first ? [button(first.isGroupPaused ? 'resume' : 'pause', group), button('delete', group)] : '';
}

// The only pipeline of a group is paused and deleted with its group.
export function pipelineButtons({ group, base, isPaused, isGroupPaused }) {
  const own = countPipelines(group) > 1 ? base : '';
  const toggle = isPaused ? button('resume', group, isGroupPaused ? '' : base) : button('pause', group, own);
  return [toggle, button('delete', group, own)];
}

// Handles a click on a button from moveButton(), groupButtons() or pipelineButtons().
export function operate({ dataset: { operation, group, pipeline } }) {
  attempt(`${operation} ${nameOf(group, pipeline)}`, async () => {
    await OPERATIONS[operation](group, pipeline);
    await refresh();
  });
}
