// One way to the cluster: any coordinator will do, so the page outlives the one that served it.
const PREFIX = '/api/v1/cluster';
const bases = [location.origin];
export const via = () => bases[0];
export const known = urls => { for (const u of urls) if (!bases.includes(u)) bases.push(u); };
export const elsewhere = () => bases.push(bases.shift());
// Not a cookie: no other page can use it. A header takes bytes, those of UTF-8 as from the command line.
const key = () => String.fromCharCode(...new TextEncoder().encode(sessionStorage.getItem('perun key') || ''));

export class Refused extends Error { constructor(status, body) { super(body.error || `HTTP ${status}`); this.status = status; this.body = body; } }

async function open(path, options = {}) {
  let last;
  for (let i = 0, n = Math.max(bases.length, 2); i < n; i++) {        // a single one, too: it may just have been restarted
    try {
      const headers = { ...(options.body && { 'content-type': 'application/json' }), ...(key() && { 'x-api-key': key() }), ...options.headers };
      const response = await fetch(bases[0] + path, { ...options, headers, signal: options.signal || AbortSignal.timeout(options.wait || 2500) });
      if (response.status !== 421 && response.status !== 503) return response;
      last = new Refused(response.status, await response.json());
    } catch (e) { if (options.signal?.aborted) throw e; last = new Error('No answer from the coordinators'); }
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

// With a key of its own a request is done once, also if a second coordinator is asked because the first one died over it.
export async function send(method, path, body, headers) {
  const once = { 'idempotency-key': `ui-${Date.now()}-${Math.random().toString(36).slice(2)}` };
  const response = await open(PREFIX + path, { method, body: body && JSON.stringify(body), headers: { ...once, ...headers }, wait: 12000 });
  const answer = await response.json();
  if (!response.ok) throw new Refused(response.status, answer);
  return answer;
}

// Server-sent events by fetch: EventSource cannot send the x-api-key header. Yields [name, data, whether it has an id].
// What says nothing for `silenceMs` is given up, and the next coordinator is asked from then on.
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

const SILENCE_MS = 4000;                                    // counters come each second

// `on.fact` gets the facts of the history; `on.counters`, `on.members` and, of the pipeline `path` if there is one, `on.operators` those of each
// second; `on.broken` is awaited between two streams. `place` is how far it has come, and where the next one goes on:
// an id stands with the last of the facts that one change brought, so after a break those `taken` since come again, and are left out.
export async function follow(place, path, on, signal) {
  const wanted = `counters=1&members=1${path ? `&operators=${encodeURIComponent(path)}` : ''}`;
  while (!signal.aborted) {
    let again = place.taken;
    try {
      for await (const [name, data, hasId] of stream(`/events/stream?${wanted}&since=${place.since}`, signal, SILENCE_MS)) {
        if (signal.aborted) return;
        if (!data.index) {
          on[name]?.(data);
          if (data.stale_since && bases.length > 1) { elsewhere(); break; }       // another coordinator may know a leader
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
