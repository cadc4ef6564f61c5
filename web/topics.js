// Topics screen. Browses the live topics and payloads of a broker, and passes them to the editor as test events.
import { html, icon, render, clock, count, plural, options, link, compareNames, $ } from './dom.js';
import { get } from './api.js';
import { state } from './store.js';
import { BROWSABLE, fieldsOf, isSparkplug, overlaps, payloadText, sample, toEvents } from './samples.js';

const TOPICS_MAX = 2000,
  LISTED_MAX = 200,
  MESSAGES_PER_TOPIC = 10,
  MESSAGES_PER_SAMPLE = 300,
  EVENTS_MAX = 30,
  SAMPLE_S = 3,
  RETRY_MS = 3000;

// Adds a sample to `topics`, which maps each name to { name, count, retained, messages }, with the newest message first.
function merge(topics, response) {
  const byTopic = Map.groupBy(response.messages, m => m.topic);
  for (const first of response.topics) {
    const known = topics.get(first.topic),
      topic = known || { name: first.topic, count: 0, messages: [] },
      all = byTopic.get(first.topic) || [{ at: Date.now(), ...first }];
    // The broker sends the retained messages again for each sample.
    const fresh = all.filter(m => !m.retained || m.payload !== known?.retained);
    topic.retained = all.find(m => m.retained)?.payload;
    topic.count += first.count - (all.length - fresh.length);
    topic.messages = [...fresh.reverse(), ...topic.messages].slice(0, MESSAGES_PER_TOPIC);
    if (topics.size < TOPICS_MAX) topics.set(topic.name, topic);
  }
}

// Returns a filter for all devices of the same kind, such as "ovens/+" for "ovens/1". Their topics differ in one level
// after the first, and their payloads have the same fields.
function suggestFilter(topic, all, kind) {
  const shape = t => [...fieldsOf(t.messages[0]).keys()].sort().join(),
    levels = topic.name.split(kind.separator);
  // Sparkplug data can be decoded only together with the births of its group.
  if (isSparkplug(topic.name)) return `spBv1.0/${levels[1]}/#`;
  for (let i = 1; i < levels.length; i++) {
    const filter = levels.with(i, kind.anyLevel).join(kind.separator);
    if (all.some(t => t !== topic && overlaps(filter, t.name, kind) && shape(t) === shape(topic))) return filter;
  }
  return topic.name;
}

const topicRow = (t, selected) => html`<li data-key="${t.name}"><button type="button" data-topic="${t.name}"
  aria-pressed="${t === selected}"><b>${t.name}</b><code>${payloadText(t.messages[0]).slice(0, 200)}</code>
  <span>${count(t.count)}</span></button></li>`;

function details(topic, filter) {
  if (!topic) return html`<p class="placeholder">Select a topic to see its messages.</p>`;
  const field = ([name, value]) => html`<tr><th scope="row">${name}</th><td>${typeof value}</td><td>${value}</td></tr>`,
    fields = [...fieldsOf(topic.messages[0])];
  const message = m => html`<li><time>${clock(m.at)}</time>${m.retained ? icon('star', 'retained') : icon('out')}
    <code>${payloadText(m)}</code></li>`;
  return html`<header><h2>${topic.name}</h2><span class="end"><button type="button" class="button main" id="create"
    ><span>Create a rule for ${filter}</span></button></span></header>
    <div class="scroll" ${fields.length ? '' : html`hidden`}><table class="data">
    <thead><tr><th>Field</th><th>Type</th><th>Latest value</th></tr></thead>
    <tbody>${fields.map(field)}</tbody></table></div>
    <h3 class="pad">Recent messages</h3>
    <ol class="trace wrapped" tabindex="0" aria-label="Messages, newest first">${topic.messages.map(message)}</ol>`;
}

const kindOf = name => BROWSABLE[state.connectors.find(c => c.name === name)?.connector_type];

// Samples continuously until `root` is removed from the page.
async function browse(root, sources, connector, filter) {
  const kind = kindOf(connector) ?? BROWSABLE.mqtt;
  filter ||= kind.all ?? '';
  render(
    root,
    html`<form class="tools"><select name="connector" aria-label="Connector">${options(sources, connector)}</select>
    <input name="filter" aria-label="Topic filter" value="${filter}" spellcheck="false" required>
    <button class="button">Apply filter</button><span class="why" id="sampling">Listening …</span></form>
    <div class="two"><section class="panel"><header><h2>Topics</h2><span class="end n" id="listed"></span></header>
    <ol class="picks topics" id="topics"></ol></section><section class="panel" id="topic"></section></div>`,
  );
  const topics = new Map(),
    form = $('form', root);
  let selected = null,
    suggested = '',
    isTruncated = false;
  const draw = () => {
    const all = [...topics.values()].sort((a, b) => compareNames(a.name, b.name)),
      rows = all.slice(0, LISTED_MAX).map(t => topicRow(t, (selected ||= all[0])));
    suggested = selected && suggestFilter(selected, all, kind);
    $('#listed').textContent =
      isTruncated || all.length > LISTED_MAX ? 'Narrow the filter to see all topics' : plural(all.length, 'topic');
    render($('#topics'), all.length ? html`${rows}` : html`<li class="placeholder">No messages on ${filter} yet.</li>`);
    render($('#topic'), details(selected, suggested));
  };
  const createRule = () => {
    const messages = [...topics.values()].filter(t => overlaps(suggested, t.name, kind)).flatMap(t => t.messages),
      events = toEvents(messages.sort((a, b) => new Date(a.at) - new Date(b.at)).slice(-EVENTS_MAX));
    sessionStorage['perun samples'] = JSON.stringify({ connector, topic: suggested, events });
    location.hash = '#/deploy';
  };
  form.connector.onchange = () => (location.hash = link('topics', form.connector.value));
  form.onsubmit = e => {
    e.preventDefault();
    location.hash = link('topics', form.connector.value, form.filter.value);
  };
  root.onclick = e => {
    const button = e.target.closest('button');
    if (button?.id === 'create') createRule();
    if (!button?.dataset.topic) return;
    selected = topics.get(button.dataset.topic);
    draw();
  };
  if (!filter) return render($('#sampling'), html`${kind.prompt}`);
  draw();
  // The first sample is short, so that the list appears quickly.
  for (let seconds = 1; root.isConnected; seconds = SAMPLE_S) {
    let pauseMs = RETRY_MS;
    if (!document.hidden) {
      const startMs = Date.now(),
        response = await sample(connector, filter, seconds, MESSAGES_PER_SAMPLE).catch(e => e);
      if (!root.isConnected) return;
      if (response instanceof Error) {
        render($('#sampling'), html`${icon('fail')} ${response.message}`);
        if (response.status < 429) return;
      } else {
        render($('#sampling'), html`${icon('run')} Live`);
        if (kind.isLog) topics.clear();
        merge(topics, response);
        selected = topics.get(selected?.name);
        isTruncated ||= response.topics_truncated;
        pauseMs = startMs + seconds * 1000 - Date.now();
        draw();
      }
    }
    await new Promise(done => setTimeout(done, pauseMs));
  }
}

export function mount(root, [connector, filter]) {
  render(
    root,
    html`<h1>Topics</h1><p class="why">A live sample of the messages on a broker. Browsing takes no messages away from
    pipelines.</p><div id="browser"></div>`,
  );
  const body = $('#browser');
  const show = ({ types }) => {
    if (!body.isConnected) return;
    const isSource = c => types.some(t => t.name === c.connector_type && t.source) && kindOf(c.name),
      sources = state.connectors.filter(isSource).map(c => c.name),
      preferred = sources.find(name => state.connections?.get(name)?.up) || sources[0];
    if (preferred) browse(body, sources, connector || preferred, filter);
    else
      render(
        body,
        html`<p class="placeholder">No broker is connected yet.<a class="button main" href="#/c">New connector</a></p>`,
      );
  };
  get('/connector-types').then(show, e => render(body, html`<p class="reason">${e.message}</p>`));
}
