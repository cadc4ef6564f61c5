// Cluster screen. Lists the coordinators and workers, and shows how many coordinator failures the cluster can tolerate.
import { html, icon, render, table, ago, count, plural, unseen, link } from './dom.js';
import { isOneMachine, isWorkerDown, state, watch } from './store.js';
import { countUnreachable, describeFaultyMember, faultTolerance, memberStatus, versions, whyStale } from './overview.js';

const REJOIN_HINT = 'This node rejoins automatically when its process is running again.';
const DISK_HINT = 'Check the disk of its data directory. This node resumes when the disk does.';

// Returns [icon, text].
function headline(s) {
  const leader = s.members.find(m => m.is_leader);
  if (s.downSince || s.denied) return ['degraded', `${whyStale(s)}: cluster status is unknown`];
  const fault = describeFaultyMember(s);
  if (fault) return ['degraded', fault];
  if (!leader) return ['wait', 'The cluster has no leader'];
  const problems = [
    [countUnreachable(s), 'coordinator', 'unreachable'],
    [s.workers.filter(isWorkerDown).length, 'worker', 'down'],
  ].flatMap(([n, noun, status]) => (n ? `${plural(n, noun)} ${status}` : []));
  if (problems.length) return ['degraded', problems.join(', ') + (isOneMachine() ? '' : `. ${faultTolerance(s)}`)];
  if (s.members.length === 1) return ['run', `1 coordinator and ${plural(s.workers.length, 'worker')} are up`];
  return ['run', `Coordinator ${leader.node_id} is the leader. ${faultTolerance(s)}`];
}

function summary(s) {
  const [mark, text] = headline(s),
    voters = s.members.filter(m => m.role === 'voter').length;
  return html`<section class="verdict ${mark === 'run' ? '' : 'warn'}"><h1>${icon(mark)}${text}</h1><p>${
    s.members.length === 1
      ? `Configuration changes ${isOneMachine() ? '' : 'and failovers '}require this coordinator.`
      : `Configuration changes require ${s.quorum} of ${plural(voters, 'coordinator')}. ` +
        'Running pipelines do not depend on the coordinators.'
  } ${versions(s) || `All nodes run version ${s.members[0]?.version}.`}</p></section>`;
}

function coordinator(m) {
  const [mark, label, lag] =
      isOneMachine() && m.is_leader && !m.disk_stalled ? ['run', 'ready', ''] : memberStatus(m, state.term),
    isUnreachable = m.status === 'UNREACHABLE';
  const hint = html`${REJOIN_HINT} To remove it permanently, run <code>perun members remove ${m.node_id}</code>`;
  return html`<tr class="row" data-key="m${m.node_id}"><td>${icon(mark)}</td>
    <td><b>${m.node_id}</b> <small>${m.address}</small></td>
    <td>${label}${m.role === 'spare' ? ' (spare)' : ''}</td><td>${lag}</td><td>${m.version || 'unknown'}</td>
    <td class="why">${m.disk_stalled ? DISK_HINT : isUnreachable ? hint : m.http_error || ''}</td></tr>`;
}

const WORKER = {
  ready: ['run', 'ready'],
  unhealthy: ['fail', 'lost'],
  dead: ['fail', 'dead'],
  draining: ['drain', 'draining'],
  registering: ['wait', 'joining'],
};

function worker(w) {
  const [mark, label] = WORKER[w.status] || ['wait', w.status],
    isDown = isWorkerDown(w);
  return html`<tr class="row" data-key="w${w.id}"><td>${icon(mark)}</td>
    <td><a href="${link('pipelines', `worker:${w.id}`)}"><b>${w.id}</b></a>
    <small>${w.address}</small></td><td>${label}${isDown ? ` (${ago(w.status_since)})` : ''}</td>
    <td>${count(w.pipelines_running)}${w.pipelines_running > w.capacity_used ? '' : ` of ${count(w.max_pipelines)}`} pipelines</td>
    <td>${w.version || 'unknown'}</td><td class="why">${
      isDown
        ? REJOIN_HINT
        : w.flapping
          ? 'This worker keeps disconnecting and receives no new pipelines until it is stable.'
          : w.coordinator && !isOneMachine()
            ? `Connected to coordinator ${w.coordinator}`
            : ''
    }</td></tr>`;
}

const WORKERS_MAX = 200; // Maximum number of workers listed. Workers that are not ready come first.
const order = (a, b) =>
  (a.status === 'ready') - (b.status === 'ready') || a.id.localeCompare(b.id, 'en', { numeric: true });

export function mount(root) {
  const update = () =>
    render(
      root,
      html`${summary(state)}
    <h2>Coordinators</h2>${table(
      'parts',
      ['ID', 'Status', isOneMachine() ? unseen('Lag') : 'Raft log', 'Version', 'Note'],
      state.members.map(coordinator),
    )}
    ${
      state.workers.length
        ? html`<h2>Workers</h2>${table(
            'parts',
            ['Name', 'Status', 'Load', 'Version', 'Note'],
            state.workers.toSorted(order).slice(0, WORKERS_MAX).map(worker),
          )}`
        : ''
    }
    ${
      state.workers.length > WORKERS_MAX
        ? html`<p class="why">${count(state.workers.length - WORKERS_MAX)} more workers are not shown.
          Press <kbd>/</kbd> to search for a worker.</p>`
        : ''
    }`,
    );
  update();
  return watch(update);
}
