// The dashboard's copy of the cluster state. When the event stream signals a change, the store refetches the lists of
// pipelines and workers and notifies the screens.
import { get, followEvents, addCoordinators } from './api.js';
import { ago, compareNames, now } from './dom.js';

const RATE_WINDOW_S = 5; // Equals one step of the coordinator's rate history.

export const state = {
  ready: false,
  downSince: 0,
  staleSince: '',
  workers: [],
  members: [],
  term: 0,
  quorum: 0,
  tolerated: 0,
  oneMachine: false,
  pipelines: [],
  byId: new Map(),
  connectors: [],
  events: [],
  conditions: [],
  connections: null, // Maps connector names to their connection status. Null until the first counters arrive.
  rejected: 0,
  samples: 0, // Consecutive updates of the counters. The total rates are null until these span RATE_WINDOW_S.
  sampledMs: 0,
  inRate: null,
  outRate: null,
  errorRate: null,
};
// True if the state is only the last known one.
export const isStale = () => Boolean(state.downSince || state.staleSince || state.denied);
// Nothing can move or fail over on one machine, so the screens omit placement, epochs and elections.
export const isOneMachine = () => state.oneMachine;
// Returns " on WORKER", or "" on one machine.
export const onWorker = id => (isOneMachine() ? '' : ` on ${id || 'no worker'}`);
export const isWorkerDown = w => /unhealthy|dead/.test(w.status);

const listeners = new Set();
export const watch = f => {
  listeners.add(f);
  return () => listeners.delete(f);
};
let frame = 0;
const changed = () => {
  frame ||= requestAnimationFrame(() => {
    frame = 0;
    for (const f of listeners) f(state);
  });
};

const counters = new Map(); // Maps "group/pipeline" to its latest counters and rates.

async function guarded(work) {
  try {
    await work();
    Object.assign(state, { downSince: 0, ready: true, denied: false });
  } catch (e) {
    const denied = e.status === 401;
    Object.assign(state, { denied, downSince: denied ? 0 : state.downSince || now(), why: e.message });
  }
  changed();
}

// Stores the coordinators' reachability and lag. These are not in the Raft log, so they change without a cluster event.
function setMembers(members) {
  addCoordinators(members.members.map(m => m.address));
  Object.assign(state, {
    members: members.members,
    term: members.term,
    quorum: members.quorum,
    tolerated: members.failures_tolerated,
    oneMachine: members.one_machine,
    staleSince: members.stale_since || '',
  });
}
const loadMembers = async () => setMembers(await get('/members'));

// Wraps a request so that out-of-order responses are ignored. Otherwise an old list could replace a newer one and
// remain until the next change.
function latestOnly(request, apply) {
  let lastSent = 0,
    lastApplied = 0;
  return async () => {
    const sequence = ++lastSent,
      response = await request();
    if (sequence < lastApplied) return;
    lastApplied = sequence;
    apply(response);
  };
}
export const loadConnectors = latestOnly(
  () => get('/connectors?limit=1000'),
  response => {
    state.connectors = response.connectors;
  },
);

// Returns a one-line description of a pipeline's worst problem, or null. The coordinator sorts the conditions.
const problemOf = ({ error, health, conditions: [worst] }) =>
  error || (health === 'healthy' ? null : [worst.problem, worst.cause].filter(Boolean).join(': '));

// Loads pipelines, workers and coordinators. The first call also loads the connectors, which are later reloaded on
// connector events.
const loadLists = latestOnly(
  () => Promise.all([get('/topology'), get('/workers?limit=1000'), loadMembers(), state.ready || loadConnectors()]),
  ([topology, workers]) => {
    state.workers = workers.workers;
    state.pipelines = topology.groups.flatMap(g =>
      g.pipelines.map(p => {
        const path = `${g.group_name}/${p.name}`;
        return {
          ...p,
          ...counters.get(path),
          group: g.group_name,
          path,
          base: baseOf(p.name),
          isPaused: p.paused,
          isGroupPaused: g.paused,
          error: problemOf(p),
          state: displayState(p),
        };
      }),
    );
    state.pipelines.sort((a, b) => compareNames(a.path, b.path));
    state.byId = new Map(state.pipelines.map(p => [p.path, p]));
    state.conditions = [
      ...topology.connector_conditions,
      ...(topology.file_conditions ?? []),
      ...state.pipelines.flatMap(p => p.conditions),
    ];
  },
);
let hasRefreshFailed = false; // The next counters event retries the refresh.
export const refresh = () =>
  guarded(async () => {
    hasRefreshFailed = false;
    try {
      await loadLists();
    } catch (e) {
      hasRefreshFailed = true;
      throw e;
    }
  });

// The display states of pipelines that have no health problem.
const STATES = {
  Running: 'run',
  Migrating: 'move',
  Deploying: 'wait',
  Stopped: 'no',
};
function displayState(p) {
  if (p.health !== 'healthy') return p.health;
  return p.paused ? 'held' : STATES[p.status] || 'wait';
}
export const baseOf = name => name.replace(/#\d+$/, ''); // Strips the replica suffix, so "px#1" becomes "px".
export const replicas = (group, base) => state.pipelines.filter(p => p.group === group && p.base === base);
export const total = (list, key) => list.reduce((sum, p) => sum + (p[key] || 0), 0);
// Returns a function that lists the workers running any replica of a named pipeline in `group`.
export const workersInGroup = group => name => {
  const ids = replicas(group, name).map(p => p.worker_id || 'no worker');
  return [...new Set(ids)].join(', ');
};
// The display states, worst first. Each key is also the name of an icon.
export const STATE_LABELS = {
  failing: 'failing',
  degraded: 'degraded',
  wait: 'waiting',
  move: 'migrating',
  no: 'stopped',
  held: 'paused',
  run: 'healthy',
};
const rank = p => Object.keys(STATE_LABELS).indexOf(p.state);
export const worstFirst = list => list.toSorted((a, b) => rank(a) - rank(b));
export const worstOf = list => worstFirst(list)[0];

const rows = new Map(); // Maps "group/pipeline" to the latest metrics reported by its worker.

// A last message is { at, isExact }. An instance knows only the messages since its start. If there was none, `at` is
// that start, and `isExact` is false.
const JUST_NOW_MS = 10000; // Workers report every few seconds, so a smaller age would be imprecise.
export function latestMessage(list) {
  // Prefer an exact time to a start that is only slightly later.
  const rank = ({ at, isExact }) => at + (isExact ? JUST_NOW_MS : 0);
  return list.reduce((a, b) => (rank(b) > rank(a) ? b : a), list[0]);
}
export function describeLastMessage({ at, isExact }) {
  if (isStale()) return 'Last message unknown';
  if (!isExact) return `No message in the last ${ago(at)}`;
  return now() - at < JUST_NOW_MS ? 'Last message just now' : `Last message ${ago(at)} ago`;
}

// Merges the changed counters, which arrive every second, and recomputes rates, totals and connector health.
function updateCounters({ pipelines }) {
  const sampledMs = performance.now(),
    samples = sampledMs - state.sampledMs < RATE_WINDOW_S * 1000 ? state.samples + 1 : 1,
    downWorkers = new Set(state.workers.filter(isWorkerDown).map(w => w.id)),
    sum = { inRate: 0, outRate: 0, errorRate: 0, rejected: 0 },
    connections = new Map();
  for (const m of pipelines) rows.set(`${m.group}/${m.pipeline_name}`, { ...m, at: now() });
  for (const p of state.pipelines) {
    const m = rows.get(p.path),
      old = counters.get(p.path);
    if (!m) continue;
    // Discard the earlier samples after an interruption of the stream, and for a new instance, which counts from 0.
    const isSame = samples > 1 && old && m.events_in >= old.in && m.worker_id === old.worker,
      seen = isSame ? old.seen : [];
    seen.push([sampledMs, m.events_in, m.events_out, m.errors + m.rejected]);
    if (seen.length > RATE_WINDOW_S + 1) seen.shift();
    // Updates are sent a second apart, but a busy browser or network can deliver several at once.
    const span = Math.max(seen.length - 1, (sampledMs - seen[0][0]) / 1000),
      per = (i, before) => (span ? Math.max(0, seen.at(-1)[i] - seen[0][i]) / span : before);
    const lastMessageOf = h => ({ at: m.at - h.seconds_since_last_message * 1000, isExact: h.has_live_message });
    const c = {
      in: m.events_in,
      out: m.events_out,
      inRate: per(1, old?.inRate),
      outRate: per(2, old?.outRate),
      errorRate: per(3, old?.errorRate),
      worker: m.worker_id,
      seen,
      filtered: m.events_filtered,
      errors: m.errors,
      rejected: m.rejected,
      lastMessage: latestMessage(m.connector_health.filter(h => h.source).map(lastMessageOf)),
      repeated: m.repeated || 0,
      backlogs: m.backlogs || [],
    };
    counters.set(p.path, c);
    Object.assign(p, c);
    sum.inRate += c.inRate || 0;
    sum.outRate += c.outRate || 0;
    sum.errorRate += c.errorRate || 0;
    sum.rejected += m.rejected;
    // The last report of a lost worker still lists its connections as up.
    if (m.worker_id !== p.worker_id || downWorkers.has(m.worker_id)) continue;
    for (const h of m.connector_health) {
      const all = connections.get(h.connector_name) || { up: 0, of: 0, lastMessages: [], waiting: [] };
      all.of++;
      if (h.source) all.lastMessages.push(lastMessageOf(h));
      if (h.connected) all.up++;
      else {
        all.error = h.last_error;
        all.waiting.push(p.path);
      }
      connections.set(h.connector_name, all);
    }
  }
  if (samples <= RATE_WINDOW_S) sum.inRate = sum.outRate = sum.errorRate = null;
  Object.assign(state, { ...sum, connections, samples, sampledMs });
  changed();
}

// Wraps `work` so that all calls within 30 ms result in a single run.
const coalesce = work => {
  let timer = 0;
  return () => {
    timer ||= setTimeout(() => {
      timer = 0;
      work();
    }, 30);
  };
};
const scheduleRefresh = coalesce(refresh);

const scheduleConnectorReload = coalesce(() => guarded(loadConnectors));

export const lastSignOfLife = e => Date.parse(e.at) - (e.detail?.silent_ms || 0);
// True if the worker of a worker_lost event has not responded since its earlier worker_silent event.
export const isSameOutage = (silence, loss) =>
  silence.subject.id === loss.subject.id && lastSignOfLife(loss) < Date.parse(silence.at);

// Loads the recent events, going back at least to the last worker loss so that its failover is shown in full. Returns
// [events, index of the last event].
async function loadHistory() {
  const lastOf = async kind => (await get(`/events?last=1&kind=${kind}`)).events[0];
  const [newest, loss, silence] = await Promise.all([
    get('/events?last=600'),
    lastOf('worker_lost'),
    lastOf('worker_silent'),
  ]);
  const start = loss && silence && silence.index < loss.index && isSameOutage(silence, loss) ? silence : loss;
  const first = newest.events.findIndex(e => e.kind === 'worker_lost' || e.kind === 'worker_silent');
  if (!start || (first >= 0 && newest.events[first].index <= start.index))
    return [newest.events.filter((e, i) => i >= first || e.detail?.reason !== 'failover'), newest.last_index];
  const events = [];
  for (let since = start.index - 1; ; ) {
    const page = await get(`/events?limit=1000&since=${since}`);
    events.push(...page.events);
    since = page.next_since;
    if (since >= page.last_index) return [events, since];
  }
}

// Loads deployment events that are older than the `known` events. This is needed because the placement events of one
// large group can fill the whole recent history.
async function loadDeployments(known) {
  const responses = await Promise.all(
    ['group_created', 'group_updated'].map(kind => get(`/events?last=50&kind=${kind}`)),
  );
  const seen = new Set(known.filter(e => /^group_/.test(e.kind)).map(e => e.index));
  return responses
    .flatMap(response => response.events)
    .filter(e => e.index <= known[0]?.index && !seen.has(e.index))
    .sort((a, b) => a.index - b.index);
}

let focus = null,
  reopen = () => {};

// Subscribes to the operator counters of the pipeline `path`. Returns a function that unsubscribes.
export function watchOperators(path, show) {
  focus = { path, show };
  reopen();
  return () => {
    focus = null;
    reopen();
  };
}

export async function start() {
  const cursor = { since: 0, received: 0 };
  let revision = '';
  await guarded(async () => {
    [state.events, cursor.since] = await loadHistory();
    state.events.unshift(...(await loadDeployments(state.events)));
    // Reload the connectors, because the stream will not report changes made before the history was fetched.
    await loadConnectors();
  });
  // Browsers allow only six connections per host, so a hidden page closes its stream.
  let stream = null;
  const onEvent = event => {
    state.events.push(event);
    if (state.events.length > 10000) state.events.splice(0, 1000); // Keep as many events as the cluster does.
    if (/^connector_/.test(event.kind)) scheduleConnectorReload();
    scheduleRefresh();
  };
  // Refresh when the applied index or the conditions change. This catches changes that have no event, and a switch to
  // another coordinator.
  const onCounters = update => {
    const latest = `${update.applied_index} ${update.conditions_hash}`;
    if (latest !== revision || hasRefreshFailed) scheduleRefresh();
    revision = latest;
    updateCounters(update);
  };
  const on = {
    event: onEvent,
    counters: onCounters,
    members: update => guarded(() => setMembers(update)),
    operators: update => focus?.show(update.operators || []),
    disconnected: () => guarded(loadMembers),
  }; // Send a normal request to find out why the stream ended.
  const open = () => {
    stream = new AbortController();
    followEvents(cursor, focus?.path, on, stream.signal);
  };
  reopen = () => {
    if (stream) {
      stream.abort();
      open();
    }
  };
  const listen = () => {
    if (document.hidden) {
      stream?.abort();
      stream = null;
    } else if (!stream) {
      open();
      refresh();
    }
  };
  document.addEventListener('visibilitychange', listen);
  addEventListener('pagehide', () => {
    stream?.abort();
    stream = null;
  });
  addEventListener('pageshow', listen);
  listen();
}
