// Graph screen. Shows how events flow from topics through pipelines to sinks, with health and rates.
import { html, icon, render, rate, count, link, $ } from './dom.js';
import { get } from './api.js';
import { replicas, state, total, watch, worstOf, STATE_LABELS } from './store.js';
import { overlaps } from './samples.js';

const PIPELINES_MAX = 40,
  ENDPOINTS_MAX = 12, // Sources or sinks drawn per pipeline.
  TIMEOUT_MS = 10000;
const NODE_WIDTH_MAX = 208,
  GAP_PX_MIN = 32, // Between columns.
  COLUMN_PX_MAX = 520,
  ROW_GAP_PX = 14;

// Returns the nodes. Each has a `pipeline` or an `endpoint`, and the set of its `inputs`. A pipeline that subscribes to
// the output topic of another pipeline is connected to that topic.
function connect(pipelines) {
  const nodes = new Map();
  const node = (id, content) => nodes.get(id) || nodes.set(id, { id, inputs: new Set(), ...content }).get(id);
  const endpointNode = (owner, endpoint) => {
    // A connector that a program declares is private to that program.
    const scope = endpoint.inline ? `${owner.id}/${endpoint.connector}` : endpoint.connector;
    return node(`${scope} ${endpoint.topic}`, { endpoint, scope });
  };
  const rules = pipelines.map(pipeline => node(`${pipeline.group}/${pipeline.pipeline}`, { pipeline }));
  for (const rule of rules)
    for (const sink of rule.pipeline.sinks.slice(0, ENDPOINTS_MAX)) endpointNode(rule, sink).inputs.add(rule);
  const sinks = [...nodes.values()].filter(n => n.endpoint);
  for (const rule of rules) {
    for (const source of rule.pipeline.sources.slice(0, ENDPOINTS_MAX)) {
      const topic = endpointNode(rule, source);
      rule.inputs.add(topic);
      for (const sink of sinks)
        if (sink.scope === topic.scope && overlaps(sink.endpoint.topic, source.topic)) rule.inputs.add(sink);
    }
  }
  return [...nodes.values()];
}

// Gives each node a `column` to the right of its inputs, and a `row` near its neighbors.
function arrange(nodes) {
  const columnOf = node => {
    if (node.column === undefined) {
      node.column = node.pipeline ? 1 : 0; // Set before the recursion, so that it ends at a cycle.
      node.column = Math.max(node.column, ...[...node.inputs].map(input => columnOf(input) + 1));
    }
    return node.column;
  };
  nodes.forEach(columnOf);
  const consumers = node => nodes.filter(n => n.inputs.has(node));
  for (const node of nodes.filter(n => n.endpoint && !n.inputs.size))
    node.column = Math.min(...consumers(node).map(n => n.column)) - 1;

  const place = (column, neighbors) => {
    for (const node of column) {
      const rows = [...neighbors(node)].map(n => n.row).filter(row => row !== undefined);
      node.target = rows.length ? rows.reduce((a, b) => a + b) / rows.length : Infinity;
    }
    let free = 0;
    for (const node of column.sort((a, b) => a.target - b.target)) {
      node.row = node.target === Infinity ? free : Math.max(free, node.target);
      free = node.row + 1;
    }
  };
  const columns = Object.values(Object.groupBy(nodes, n => n.column));
  for (const column of columns) place(column, n => n.inputs);
  place(columns[0], consumers);
  return nodes;
}

const instancesOf = ({ pipeline }) => replicas(pipeline.group, pipeline.pipeline);

// Returns the link, style and texts of a node.
function describe(node) {
  if (node.endpoint) {
    const { connector, topic, inline } = node.endpoint,
      type = inline ? 'declared in the program' : state.connectors.find(c => c.name === connector)?.connector_type,
      href = type === 'mqtt' ? link('topics', connector, topic) : link('connectors', connector);
    return { href: !inline && href, kind: 'endpoint', name: topic || connector, note: `${connector}, ${type}` };
  }
  const all = instancesOf(node),
    p = worstOf(all) || { state: 'wait', name: node.pipeline.pipeline },
    rates = `${rate(total(all, 'inRate'))}/s in, ${rate(total(all, 'outRate'))}/s out`;
  return {
    href: link('p', node.pipeline.group, p.name),
    kind: p.state,
    mark: icon(p.state, STATE_LABELS[p.state]),
    name: node.id,
    note: p.state === 'run' ? rates : [STATE_LABELS[p.state], p.error].filter(Boolean).join(': '),
  };
}

// Lets a long name wrap after its separators.
const breakable = name => name.split(/(?<=[/_])/).map(part => html`${part}<wbr>`);

// `rowPx` is the distance between rows. Nodes are narrower on a phone, so that a topic, its pipeline and the
// start of the next edge are visible.
function drawing(nodes, availablePx, rowPx) {
  const lastColumn = Math.max(...nodes.map(n => n.column)),
    width = Math.min(NODE_WIDTH_MAX, Math.floor((availablePx - 1.5 * GAP_PX_MIN) / 2)),
    columnPx = Math.max(width + GAP_PX_MIN, Math.min(COLUMN_PX_MAX, (availablePx - width) / lastColumn)),
    x = node => Math.floor(node.column * columnPx),
    y = node => Math.round((node.row + 0.5) * rowPx);
  const edge = (from, to) => {
    const [x1, y1, x2, y2] = [x(from) + width, y(from), x(to) - 1, y(to)],
      bend = (columnPx - width) / 2,
      flow = to.pipeline ? total(instancesOf(to), 'inRate') : total(instancesOf(from), 'outRate');
    return html`<path class="${flow ? 'flowing' : ''}"
      d="M${x1},${y1}C${x1 + bend},${y1} ${x2 - bend},${y2} ${x2 - 6},${y2}h6m-5,-4l5,4l-5,4"/>`;
  };
  const box = node => {
    const { href, kind, mark, name, note } = describe(node);
    return html`<a data-key="${node.id}" class="node ${kind}" ${href ? html`href="${href}"` : ''} title="${name}: ${note}"
      css="left:${x(node)}px;top:${y(node)}px;width:${width}px"
      ><b>${mark} ${breakable(name)}</b><span>${note}</span></a>`;
  };
  return html`<div><svg width="${Math.max(...nodes.map(x)) + width}"
    height="${Math.max(...nodes.map(y)) + rowPx / 2}"
    aria-hidden="true">${nodes.map(to => [...to.inputs].map(from => edge(from, to)))}</svg>${nodes.map(box)}</div>`;
}

const searchText = p =>
  `${p.group}/${p.pipeline} ${[...p.sources, ...p.sinks].map(e => `${e.connector} ${e.topic}`)}`.toLowerCase();
const isPartial = p => !p.complete || Math.max(p.sources.length, p.sinks.length) > ENDPOINTS_MAX;

export function mount(root, [text = '']) {
  render(
    root,
    html`<h1>Graph</h1><p class="why">How events flow from topics through pipelines to sinks.</p>
    <div class="tools"><input id="q" type="search" placeholder="Filter by pipeline, topic or connector"
    aria-label="Filter" value="${text}"><span class="why" id="omitted"></span></div>
    <section class="panel"><div class="graph" id="graph"></div></section>`,
  );
  const area = $('#graph');
  let pipelines = [],
    nodes = [],
    rowPx = 0,
    problem = 'Loading …',
    loadedIndex = null; // The last group event that `pipelines` reflects.

  const draw = () => {
    const empty = problem || (pipelines.length ? 'No pipeline matches.' : 'No pipelines yet.');
    render(area, nodes.length ? drawing(nodes, area.clientWidth, rowPx) : html`<p class="placeholder">${empty}</p>`);
    // Long names wrap, so the tallest node decides the distance between rows.
    const neededPx = Math.max(0, ...[...area.querySelectorAll('.node')].map(e => e.offsetHeight)) + ROW_GAP_PX;
    if (neededPx === rowPx) return;
    rowPx = neededPx;
    if (nodes.length) render(area, drawing(nodes, area.clientWidth, rowPx));
  };
  const select = () => {
    const words = $('#q').value.toLowerCase().split(/\s+/),
      matching = pipelines.filter(p => words.every(word => searchText(p).includes(word))),
      shown = matching.slice(0, PIPELINES_MAX);
    nodes = shown.length ? arrange(connect(shown)) : [];
    $('#omitted').textContent =
      (matching.length > shown.length ? `Showing ${shown.length} of ${count(matching.length)} pipelines. ` : '') +
      (shown.some(isPartial) ? 'Some topics of large programs are not shown.' : '');
    draw();
  };
  const update = async () => {
    const index = state.events.findLast(e => /^group_/.test(e.kind))?.index;
    draw();
    if (index === loadedIndex) return;
    loadedIndex = index;
    const response = await get('/graph', TIMEOUT_MS).catch(e => e);
    if (!area.isConnected || index !== loadedIndex) return;
    [pipelines, problem] = [response.pipelines ?? [], response.message];
    if (problem) loadedIndex = null;
    select();
  };
  $('#q').oninput = select;
  update();
  return watch(update);
}
