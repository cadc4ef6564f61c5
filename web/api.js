// HTTP client for the cluster API. Requests fail over between coordinators, so the page keeps working if the
// coordinator that served it goes down.
import { correctClock } from './dom.js';

const PREFIX = '/api/v1/cluster';
const baseUrls = [location.origin];
export const currentCoordinator = () => baseUrls[0];
export const addCoordinators = urls => {
  for (const u of urls) if (!baseUrls.includes(u)) baseUrls.push(u);
};
const nextCoordinator = () => baseUrls.push(baseUrls.shift());
// The API key is stored in sessionStorage instead of a cookie, so other pages cannot use it. Header values are byte
// strings, so the key is encoded as UTF-8 to match the CLI.
const apiKey = () => String.fromCharCode(...new TextEncoder().encode(sessionStorage.getItem('perun key') || ''));

export class ApiError extends Error {
  constructor(status, body) {
    super(body.error || `HTTP ${status}`);
    this.status = status;
    this.body = body;
  }
}

async function request(path, options = {}) {
  let lastError;
  const unreachable = new Set();
  // Try at least twice, because a single coordinator may just have restarted.
  for (let i = 0, n = Math.max(baseUrls.length, 2); i < n; i++) {
    const baseUrl = currentCoordinator();
    try {
      const headers = {
        ...(options.body && { 'content-type': 'application/json' }),
        ...(apiKey() && { 'x-api-key': apiKey() }),
        ...options.headers,
      };
      const sentMs = performance.now();
      const response = await fetch(baseUrl + path, {
        ...options,
        headers,
        signal: options.signal || AbortSignal.timeout(options.wait || 2500),
      });
      correctClock(response.headers.get('date'), sentMs);
      // A proxy for single sign-on adds the key, so the coordinators' own addresses are of no use without one.
      const lacksKey = response.status === 401 && !apiKey() && !response.url.startsWith(`${location.origin}/`);
      if (lacksKey) throw new Error('Bypassed the proxy');
      if (response.status !== 421 && response.status !== 503) return response;
      lastError = new ApiError(response.status, await response.json());
    } catch (e) {
      if (options.signal?.aborted) throw e;
      unreachable.add(baseUrl);
      lastError = new Error(`No response from ${[...unreachable].join(', ')}`);
    }
    nextCoordinator();
  }
  throw lastError;
}

// `reviver` is passed to JSON.parse.
export async function get(path, timeoutMs, reviver) {
  const response = await request(path.startsWith('/health') ? path : PREFIX + path, { wait: timeoutMs });
  const body = JSON.parse(await response.text(), reviver);
  if (!response.ok) throw new ApiError(response.status, body);
  return body;
}

// Sends a request with an idempotency key, so it takes effect only once even if it is retried on another coordinator.
export async function send(method, path, body, headers) {
  const idempotency = { 'idempotency-key': `ui-${Date.now()}-${Math.random().toString(36).slice(2)}` };
  const response = await request(PREFIX + path, {
    method,
    body: body && JSON.stringify(body),
    headers: { ...idempotency, ...headers },
    wait: 12000,
  });
  const result = await response.json();
  if (!response.ok) throw new ApiError(response.status, result);
  return result;
}

// Reads server-sent events and yields [name, data, hasId]. It uses fetch because EventSource cannot send the x-api-key
// header. After `idleTimeoutMs` without data, the stream is aborted and later requests go to the next coordinator.
// `options` are passed to fetch, and `reviver` to JSON.parse.
export async function* stream(path, signal, idleTimeoutMs, options, reviver) {
  const controller = new AbortController(),
    end = () => controller.abort();
  let timer = 0;
  const resetIdleTimer = () => {
    clearTimeout(timer);
    if (idleTimeoutMs)
      timer = setTimeout(() => {
        nextCoordinator();
        end();
      }, idleTimeoutMs);
  };
  signal.addEventListener('abort', end);
  try {
    resetIdleTimer();
    const response = await request(PREFIX + path, { ...options, signal: controller.signal });
    if (!response.ok) throw new ApiError(response.status, await response.json());
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ''; ; ) {
      const { done, value } = await reader.read();
      if (done) return;
      resetIdleTimer();
      const parts = (rest + value).split('\n\n');
      rest = parts.pop();
      for (const part of parts) {
        const lines = part.split('\n'),
          field = name => lines.find(line => line.startsWith(`${name}: `))?.slice(name.length + 2);
        if (field('data')) yield [field('event'), JSON.parse(field('data'), reviver), Boolean(field('id'))];
      }
    }
  } finally {
    clearTimeout(timer);
    signal.removeEventListener('abort', end);
    end();
  }
}

const FOLLOW_TIMEOUT_MS = 10000,
  FOLLOW_RETRY_MS = 1000;

// Parses integers above 2^53, such as device ids, as strings. A number would lose their last digits.
const keepDigits = (_, value, context) =>
  typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER && /^-?\d+$/.test(context?.source) ? context.source : value;

// Follows a trace or tail while the page is visible. `on` maps event names to handlers, and `on.error` receives error
// messages. `onChange` runs after each handler. Returns a function that stops following.
export function follow(path, on, onChange) {
  let controller = null;
  const read = async signal => {
    while (!signal.aborted) {
      try {
        for await (const [name, data] of stream(path, signal, FOLLOW_TIMEOUT_MS, {}, keepDigits)) {
          if (signal.aborted) return;
          on[name]?.(data);
          onChange();
        }
      } catch (e) {
        if (signal.aborted) return;
        on.error?.(e.status ? e.message : 'No response from the coordinator');
        onChange();
        if (e.status === 400 || e.status === 403) return;
      }
      await new Promise(done => setTimeout(done, FOLLOW_RETRY_MS));
    }
  };
  const listen = () => {
    controller?.abort();
    controller = new AbortController();
    if (!document.hidden) read(controller.signal);
  };
  document.addEventListener('visibilitychange', listen);
  listen();
  return () => {
    document.removeEventListener('visibilitychange', listen);
    controller.abort();
  };
}

const IDLE_TIMEOUT_MS = 4000; // A healthy stream delivers counters every second.

// Follows the cluster's event stream and reconnects until `signal` is aborted. Callbacks:
// - `on.event` receives each cluster event.
// - `on.counters`, `on.members` and `on.operators` receive updates every second. Operator counters are sent only for
//   the pipeline `path`, if given.
// - `on.disconnected` is awaited before each reconnect.
//
// `cursor` is the resume position. Only the last event of each log entry has an id, so a reconnect redelivers the
// `cursor.received` events since the last id. These duplicates are skipped.
export async function followEvents(cursor, path, on, signal) {
  const query = `counters=1&members=1${path ? `&operators=${encodeURIComponent(path)}` : ''}`;
  while (!signal.aborted) {
    let duplicatesToSkip = cursor.received;
    try {
      for await (const [name, data, hasId] of stream(
        `/events/stream?${query}&since=${cursor.since}`,
        signal,
        IDLE_TIMEOUT_MS,
      )) {
        if (signal.aborted) return;
        if (!data.index) {
          on[name]?.(data);
          // This coordinator has no leader, so try another.
          if (data.stale_since && baseUrls.length > 1) {
            nextCoordinator();
            break;
          }
          continue;
        }
        if (duplicatesToSkip > 0) duplicatesToSkip--;
        else {
          on.event(data);
          cursor.received++;
        }
        if (hasId) Object.assign(cursor, { since: data.index, received: 0 });
      }
    } catch (e) {
      if (e instanceof ApiError) nextCoordinator();
    }
    if (signal.aborted) return;
    await on.disconnected();
    await new Promise(r => setTimeout(r, 500));
  }
}
