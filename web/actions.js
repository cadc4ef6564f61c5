// Confirmation dialogs, result messages, and the operations on groups and pipelines that several screens offer.
import { html, icon, render, link, plural, segments, capitalized, $ } from './dom.js';
import { send } from './api.js';
import { refresh, state } from './store.js';

// Shows a modal dialog. Resolves to true if the user chooses `action`. Leaving the screen cancels the dialog.
export function confirm(question, body, action) {
  const dialog = $('#confirm');
  if (dialog.open) return Promise.resolve(false);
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

// Sends a DELETE, and asks again if it would discard a backlog. Leaves the screen unless the user cancels.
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

const OPERATIONS = {
  async pause(path, group) {
    const { status, notes = [] } = await send('POST', `${path}/pause`);
    const outcome = status === 'paused' ? `Paused ${group}` : `Pausing ${group}. Its workers have not confirmed yet`;
    notify('held', [outcome, ...notes].map(note => capitalized(note).replace(/\.?$/, '.')).join(' '));
  },
  resume: path => send('POST', `${path}/resume`),
  async delete(path, group) {
    const effect = html`<p class="why">This stops ${plural(countPipelines(group), 'pipeline')}, and discards the state
      and version history. It cannot be undone.</p>`;
    if (await confirm(`Delete ${group}?`, effect, 'Delete')) await remove(path, group, '#/pipelines');
  },
};

async function deletePipeline(group, pipeline) {
  const name = `${group}/${pipeline}`,
    effect = html`<p class="why">This stops the pipeline and discards its state. The other pipelines of ${group} keep
      running.</p>`;
  if (await confirm(`Delete ${name}?`, effect, 'Delete'))
    await remove(`/pipelines/${segments(group, pipeline)}`, name, link('g', group));
}

// The only pipeline of a group is deleted with its group.
export const deleteButton = (group, pipeline) =>
  countPipelines(group) > 1
    ? html`<button type="button" class="button" data-operation="delete" data-group="${group}"
      data-pipeline="${pipeline}">Delete</button>`
    : '';

export function groupButtons(group) {
  const [first] = pipelinesOf(group),
    suffix = countPipelines(group) > 1 ? ' group' : '';
  const button = operation => html`<button type="button" class="button" data-operation="${operation}"
    data-group="${group}">${capitalized(operation)}${suffix}</button>`;
  return first ? [first.isPaused ? 'resume' : 'pause', 'delete'].map(button) : '';
}

// Handles a click on a button from groupButtons() or deleteButton().
export function operate({ dataset: { operation, group, pipeline } }) {
  attempt(`${operation} ${pipeline || group}`, async () => {
    if (pipeline) await deletePipeline(group, pipeline);
    else await OPERATIONS[operation](`/pipeline-groups/${segments(group)}`, group);
    await refresh();
  });
}
