// Shows the standbys of pipelines. `p.standby` is null for a direct pipeline, which needs none. The pipelines of a
// shared feed each report the standby of that feed.
import { html, icon, count, plural, link } from './dom.js';
import { isStale } from './store.js';

// Returns [icon, label] for a standby that has a worker.
function statusOf({ in_sync, reason }) {
  if (isStale()) return ['skip', 'unknown'];
  return in_sync ? ['run', 'in sync'] : reason ? ['degraded', 'blocked'] : ['wait', 'copying'];
}

export const countInSync = pipelines => count(isStale() ? null : pipelines.filter(p => p.standby.in_sync).length);

export function describeStandby({ standby }) {
  if (!standby) return 'Needs no standby';
  const status = standby.worker_id ? `Standby on ${standby.worker_id}: ${statusOf(standby)[1]}` : 'No standby';
  return standby.reason ? `${status} (${standby.reason})` : status;
}

function standbyRow(p) {
  const [mark, label] = statusOf(p.standby);
  return html`<a class="standby" data-key="${p.path}" href="${link('p', p.group, p.name)}"
    title="${describeStandby(p)}">${icon(mark)}<span><small>${p.group}/</small>${p.name}</span> <em>${label}</em></a>`;
}

// Lists `pipelines`, whose standbys are on one worker. Standbys that are not in sync come first. Beyond `limit`, a
// link leads to the complete list.
export function standbyList(pipelines, limit = Infinity) {
  if (!pipelines.length) return html``;
  const shown = pipelines.toSorted((a, b) => a.standby.in_sync - b.standby.in_sync).slice(0, limit),
    rest = pipelines.length - shown.length;
  return html`<div class="standbys"><p>${plural(pipelines.length, 'standby')}, ${countInSync(pipelines)} in sync</p>
    ${shown.map(standbyRow)}
    ${rest ? html`<p><a href="${link('pipelines', `worker:${shown[0].standby.worker_id}`)}">${count(rest)} more</a></p>` : ''}</div>`;
}
