// HTTP client for the cluster API. Requests fail over between coordinators, so the page keeps working if the
// coordinator that served it goes down.
const PREFIX = '/api/v1/cluster';
const bases = [location.origin];
export const via = () => bases[0];
export const known = urls => { for (const u of urls) if (!bases.includes(u)) bases.push(u); };
export const elsewhere = () => bases.push(bases.shift());
// The API key is stored in sessionStorage instead of a cookie, so other pages cannot use it. Header values are byte
// strings, so the key is encoded as UTF-8 to match the CLI.
const key = () => String.fromCharCode(...new TextEncoder().encode(sessionStorage.getItem('perun key') || ''));

export class Refused extends Error { constructor(status, body) { super(body.error || `HTTP ${status}`); this.status = status; this.body = body; } }

async function open(path, options = {}) {
  let last;
  // Try at least twice, because a single coordinator may just have restarted.
  for (let i = 0, n = Math.max(bases.length, 2); i < n; i++) {
    try {
      const headers = { ...(options.body && { 'content-type': 'application/json' }), ...(key() && { 'x-api-key': key() }), ...options.headers };
      const response = await fetch(bases[0] + path, { ...options, headers, signal: options.signal || AbortSignal.timeout(options.wait || 2500) });
      if (response.status !== 421 && response.status !== 503) return response;
      last = new Refused(response.status, await response.json());
    } catch (e) { if (options.signal?.aborted) throw e; last = new Error('No response from the coordinators'); }
    elsewhere();
  }
  throw last;
}

export async function get(path) {
  const response = await open(path.startsWith('/health') ? path : PREFIX + path);
  const body = await response.json();
  if (!response.ok) throw new Refused(response.status, body);
  return body;
}

// Sends a request with an idempotency key, so it takes effect only once even if it is retried on another coordinator.
export async function send(method, path, body, headers) {
  const once = { 'idempotency-key': `ui-${Date.now()}-${Math.random().toString(36).slice(2)}` };
  const response = await open(PREFIX + path, { method, body: body && JSON.stringify(body), headers: { ...once, ...headers }, wait: 12000 });
  const answer = await response.json();
  if (!response.ok) throw new Refused(response.status, answer);
  return answer;
}

// Reads server-sent events and yields [name, data, hasId]. It uses fetch because EventSource cannot send the x-api-key
// header. After `silenceMs` without data, the stream is aborted and later requests go to the next coordinator.
export async function* stream(path, signal, silenceMs) {
  const own = new AbortController(), end = () => own.abort();
  let timer = 0;
  const heard = () => { clearTimeout(timer); if (silenceMs) timer = setTimeout(() => { elsewhere(); end(); }, silenceMs); };
  signal.addEventListener('abort', end);
  try {
    heard();
    const response = await open(PREFIX + path, { signal: own.signal });
    if (!response.ok) throw new Refused(response.status, await response.json());
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ''; ;) {
      const { done, value } = await reader.read();
      if (done) return;
      heard();
      const parts = (rest + value).split('\n\n');
      rest = parts.pop();
      for (const part of parts) {
        const lines = part.split('\n'), field = name => lines.find(line => line.startsWith(`${name}: `))?.slice(name.length + 2);
        if (field('data')) yield [field('event'), JSON.parse(field('data')), Boolean(field('id'))];
      }
    }
  } finally { clearTimeout(timer); signal.removeEventListener('abort', end); end(); }
}

const SILENCE_MS = 4000; // A healthy stream delivers counters every second.

// Follows the cluster's event stream and reconnects until `signal` is aborted. Callbacks:
// - `on.event` receives each cluster event.
// - `on.counters`, `on.members` and `on.operators` receive updates every second. Operator counters are sent only for
//   the pipeline `path`, if given.
// - `on.disconnected` is awaited before each reconnect.
//
// `cursor` is the resume position. Only the last event of each log entry has an id, so a reconnect redelivers the
// `cursor.received` events since the last id. These duplicates are skipped.
export async function follow(place, path, on, signal) {
  const wanted = `counters=1&members=1${path ? `&operators=${encodeURIComponent(path)}` : ''}`;
  while (!signal.aborted) {
    let again = place.taken;
    try {
      for await (const [name, data, hasId] of stream(`/events/stream?${wanted}&since=${place.since}`, signal, SILENCE_MS)) {
        if (signal.aborted) return;
        if (!data.index) {
          on[name]?.(data);
          // This coordinator has no leader, so try another.
          if (data.stale_since && bases.length > 1) { elsewhere(); break; }
          continue;
        }
        if (again > 0) again--; else { on.fact(data); place.taken++; }
        if (hasId) Object.assign(place, { since: data.index, taken: 0 });
      }
    } catch (e) { if (e instanceof Refused) elsewhere(); }
    if (signal.aborted) return;
    await on.broken();
    await new Promise(r => setTimeout(r, 500));
  }
}
