// Topics screen. Browses the topics and payloads of a broker, and passes them to the editor as test events.
import { html, icon, render, ago, clock, plural, options, link, debounced, $ } from './dom.js';
import { get } from './api.js';
import { loadConnectors, state } from './store.js';
import { BROWSABLE, fieldsOf, isSparkplug, overlaps, payloadText, sample, toEvents } from './samples.js';
import { retainedTag, topicTree } from './topic_tree.js';

const TOPICS_MAX = 20000,
  MESSAGES_PER_TOPIC = 10,
  MESSAGES_PER_SAMPLE = 300,
  EVENTS_MAX = 30,
  SAMPLE_S = 3,
  // The broker sends all retained messages again for each sample, so large trees use longer samples.
  LARGE_TOPICS = 1000,
  LARGE_SAMPLE_S = 8,
  RETRY_MS = 3000;

// Adds a sample to `topics`, which maps each name to { name, levels, count, isRetained, messages }. `count` is the
// number of live messages. `messages` has the newest first. It has the retained message only if that differs from the
// latest live one, because a broker usually retains the latest message.
function merge(topics, response, separator) {
  const byTopic = Map.groupBy(response.messages, m => m.topic);
  if (!response.topics_truncated) for (const topic of topics.values()) topic.isRetained = false;
  for (const summary of response.topics) {
    const name = summary.topic,
      topic = topics.get(name) ?? { name, levels: name.split(separator), count: 0, messages: [] },
      listed = byTopic.get(name) ?? [];
    // `messages` ends at a limit. The summary has the latest message of the topic, with a shorter payload.
    if (listed.filter(m => !m.retained).length < summary.count || !listed.length)
      listed.push({ ...summary, retained: !summary.count });
    for (const message of listed) {
      if (message.retained && topic.messages[0] && isSamePayload(message, topic.messages[0])) continue;
      topic.messages = [message, ...topic.messages.filter(m => !m.retained)].slice(0, MESSAGES_PER_TOPIC);
    }
    topic.count += summary.count;
    topic.isRetained = summary.has_retained;
    if (topics.size < TOPICS_MAX) topics.set(name, topic);
  }
  for (const topic of topics.values()) if (!topic.isRetained && !topic.count) topics.delete(topic.name);
}

// Either payload may be truncated.
const isSamePayload = (a, b) => a.bytes === b.bytes && a.payload.slice(0, 100) === b.payload.slice(0, 100);

// Returns a filter for all topics of a level, or for all devices of the same kind, such as "ovens/+" for "ovens/1". The
// topics of such devices differ in one level after the first, and their payloads have the same fields.
function suggestFilter({ topic, path, depth }, all, kind) {
  // Sparkplug data can be decoded only together with the births of its group.
  if (isSparkplug(path)) return `spBv1.0/${path.split('/')[1]}/#`;
  if (!topic) return path + kind.separator + kind.anyRest;
  const shape = t => [...fieldsOf(t.messages[0]).keys()].sort().join(),
    others = all.filter(t => t !== topic && t.levels.length === depth);
  for (let i = 1; i < depth; i++) {
    if (others.some(t => t.levels.every((name, n) => n === i || name === topic.levels[n]) && shape(t) === shape(topic)))
      return topic.levels.with(i, kind.anyLevel).join(kind.separator);
  }
  return path;
}

// A sample of a log starts with stored records, so the time at which a record was read is not shown.
function messageList(topic, kind) {
  const field = ([name, value]) => html`<tr><th scope="row">${name}</th><td>${typeof value}</td><td>${value}</td></tr>`,
    fields = [...fieldsOf(topic.messages[0])];
  const message = m => html`<li>${m.retained ? retainedTag : html`<time>${kind.isLog ? '' : clock(m.at)}</time>`}
    <code>${payloadText(m)}</code></li>`;
  return html`<div class="scroll" ${fields.length ? '' : html`hidden`}><table class="data">
    <thead><tr><th>Field</th><th>Type</th><th>Latest value</th></tr></thead>
    <tbody>${fields.map(field)}</tbody></table></div>
    <h3 class="pad">Recent messages</h3>
    <ol class="trace wrapped" tabindex="0" aria-label="Messages, newest first">${topic.messages.map(message)}</ol>`;
}

function traffic({ topic, topics, messages }, kind) {
  const noun = kind.isLog ? 'record' : 'live message';
  if (!topic) return `${plural(topics, 'topic')}, ${plural(messages, noun)} seen.`;
  if (!topic.count) return 'No live message seen. The broker has a retained message of unknown age.';
  const { at } = topic.messages.find(m => !m.retained);
  return `${plural(topic.count, noun)} seen${kind.isLog ? '' : `, the last ${ago(at)} ago`}.${
    topic.isRetained ? ' The broker also has a retained message.' : ''
  }`;
}

function details(node, filter, kind) {
  if (!node) return html`<p class="placeholder">Select a topic to see its messages.</p>`;
  return html`<header><h2>${node.path || '(empty)'}</h2><span class="end"><button type="button" class="button main"
    id="create">Create a rule for ${filter}</button></span></header>
    <p class="pad why" id="traffic-seen">${traffic(node, kind)}</p>${node.topic ? messageList(node.topic, kind) : ''}`;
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
    <div class="two"><section class="panel"><header><h2 id="listed">Topics</h2>
    <input class="end" id="search" type="search" placeholder="Search topics" aria-label="Search topics"></header>
    <div class="tree" id="topics" role="tree" aria-label="Topics" tabindex="0"></div>
    <p class="placeholder" id="none" hidden></p></section><section class="panel" id="topic"></section></div>`,
  );
  const topics = new Map(),
    form = $('form', root),
    search = $('#search');
  let suggested = '',
    isTruncated = false;
  const showTree = topicTree($('#topics'), kind.separator, node => {
    suggested = node && suggestFilter(node, [...topics.values()], kind);
    render($('#topic'), details(node, suggested, kind));
  });
  const draw = () => {
    const text = search.value.trim().toLowerCase(),
      matching = [...topics.values()].filter(t => t.name.toLowerCase().includes(text));
    $('#listed').textContent = `${plural(matching.length, 'topic')}${isTruncated ? '. Narrow the filter to see all.' : ''}`;
    $('#none').textContent = topics.size ? 'No topic matches.' : `No messages on ${filter} yet.`;
    $('#none').hidden = matching.length > 0;
    $('#topics').hidden = !matching.length;
    showTree(matching, text !== '');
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
  search.oninput = debounced(search, draw);
  root.onclick = ({ target }) => {
    if (target.id === 'create') createRule();
  };
  if (!filter) return render($('#sampling'), html`${kind.prompt}`);
  draw();
  // The first sample is short, so that the tree appears quickly.
  for (let seconds = 1; root.isConnected; seconds = topics.size > LARGE_TOPICS ? LARGE_SAMPLE_S : SAMPLE_S) {
    let pauseMs = RETRY_MS;
    if (!document.hidden) {
      const startMs = performance.now(),
        response = await sample(connector, filter, seconds, MESSAGES_PER_SAMPLE).catch(e => e);
      if (!root.isConnected) return;
      if (response instanceof Error) {
        render($('#sampling'), html`${icon('fail')} ${response.message}`);
        if (response.status < 429) return;
      } else {
        render($('#sampling'), html`${icon('run')} Listening`);
        if (kind.isLog) topics.clear();
        merge(topics, response, kind.separator);
        isTruncated ||= response.topics_truncated || topics.size === TOPICS_MAX;
        pauseMs = startMs + seconds * 1000 - performance.now();
      }
      draw();
    }
    await new Promise(done => setTimeout(done, pauseMs));
  }
}

export function mount(root, [connector, filter]) {
  render(
    root,
    html`<h1>Topics</h1><p class="why">A sample of the messages on a broker since you opened this page. Browsing takes
    no messages away from pipelines.</p><div id="browser"></div>`,
  );
  const body = $('#browser');
  const show = ([{ types }]) => {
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
  // The sources are chosen once, so they must include a connector whose event has not arrived yet.
  Promise.all([get('/connector-types'), loadConnectors()]).then(show, e =>
    render(body, html`<p class="reason">${e.message}</p>`),
  );
}
