// The tree of topic levels on the Topics screen. Only the visible rows are rendered, so it stays fast with 20,000
// topics. The keys follow the tree pattern of WAI-ARIA.
import { html, icon, render, count, plural, compareNames } from './dom.js';
import { payloadText } from './samples.js';

const ROW_PX = 36,
  SPARE_ROWS = 4, // Rendered above and below the visible rows.
  EXPANDED_TOPICS_MAX = 30; // A larger tree starts collapsed.

// Returns the root node. `topics` and `messages` count the node and its descendants. `topic` is set if the node's own
// path has a message.
function build(topics, separator) {
  const newNode = (parent, name, path) => ({
    parent,
    name,
    path,
    depth: parent ? parent.depth + 1 : 0,
    children: new Map(),
    topics: 0,
    messages: 0,
  });
  const root = newNode();
  for (const topic of topics) {
    let node = root;
    root.topics++;
    for (const name of topic.levels) {
      if (!node.children.has(name))
        node.children.set(name, newNode(node, name, node === root ? name : node.path + separator + name));
      node = node.children.get(name);
      node.topics++;
      node.messages += topic.count;
    }
    node.topic = topic;
  }
  return root;
}

// Appends the descendants of `parent` that are not hidden by a collapsed level to `rows`, in display order.
function flatten(parent, isExpanded, rows = []) {
  const children = [...parent.children.values()].sort((a, b) => compareNames(a.name, b.name));
  for (const [i, node] of children.entries()) {
    rows.push(Object.assign(node, { position: i + 1, isExpanded: node.children.size > 0 && isExpanded(node) }));
    if (node.isExpanded) flatten(node, isExpanded, rows);
  }
  return rows;
}

export const retainedTag = html`<span class="tag">retained</span>`;

const row = (node, i, isSelected) => html`<li role="treeitem" id="level${i}" data-key="/${node.path}" data-row="${i}"
  ${node.topic ? html`data-topic="${node.path}"` : ''} css="top:${i * ROW_PX}px;--depth:${node.depth - 1}"
  aria-level="${node.depth}" aria-posinset="${node.position}" aria-setsize="${node.parent.children.size}"
  aria-selected="${isSelected}" ${node.children.size ? html`aria-expanded="${node.isExpanded}"` : ''}>${icon('chevron')}
  <b>${node.name || html`<i>(empty)</i>`}</b>${node.topic?.isRetained ? retainedTag : ''}${
    node.children.size ? html`<span>${plural(node.topics, 'topic')}</span>` : ''
  }<code>${node.topic ? payloadText(node.topic.messages[0]).slice(0, 200) : ''}</code>
  <small title="Live messages">${node.messages ? count(node.messages) : ''}</small></li>`;

// Turns the empty element `tree` into a tree. `onSelect` receives the selected node, or undefined if the tree is empty,
// after every change. Returns the function show(topics, isSearch), where each topic has `levels`, `count`, `isRetained`
// and `messages`. The results of a search start expanded.
export function topicTree(tree, separator, onSelect) {
  const list = tree.appendChild(Object.assign(document.createElement('ol'), { role: 'none' })),
    browsed = new Map(); // Maps a path to whether it is expanded.
  let expanded = browsed,
    root = null,
    rows = [],
    selected;

  // The first decision is stored, so that a level does not collapse when more topics arrive.
  const isExpanded = node => {
    if (!expanded.has(node.path))
      expanded.set(node.path, expanded !== browsed || root.topics <= EXPANDED_TOPICS_MAX || node.topics === root.topics);
    return expanded.get(node.path);
  };
  // The selected row is always rendered, because screen readers follow it.
  const draw = () => {
    const from = Math.floor(tree.scrollTop / ROW_PX) - SPARE_ROWS,
      to = from + innerHeight / ROW_PX + 2 * SPARE_ROWS,
      isShown = (node, i) => (i >= from && i < to) || node === selected;
    render(list, html`${rows.flatMap((node, i) => (isShown(node, i) ? row(node, i, node === selected) : []))}`);
    tree.setAttribute('aria-activedescendant', selected ? `level${rows.indexOf(selected)}` : '');
  };
  const update = () => {
    rows = flatten(root, isExpanded);
    selected = rows.find(node => node.path === selected?.path) ?? rows.find(node => node.topic) ?? rows[0];
    list.style.height = `${rows.length * ROW_PX}px`;
    draw();
    onSelect(selected);
  };
  const select = node => {
    selected = node;
    draw();
    list.querySelector('[aria-selected=true]').scrollIntoView({ block: 'nearest' });
    onSelect(selected);
  };
  const toggle = node => {
    selected = node;
    if (node.children.size) expanded.set(node.path, !node.isExpanded);
    update();
  };
  const move = step => select(rows[Math.max(0, Math.min(rows.length - 1, rows.indexOf(selected) + step))]);
  const pageRows = () => Math.floor(tree.clientHeight / ROW_PX);
  const keys = {
    ArrowDown: () => move(1),
    ArrowUp: () => move(-1),
    PageDown: () => move(pageRows()),
    PageUp: () => move(-pageRows()),
    End: () => move(Infinity),
    Home: () => move(-Infinity),
    ArrowRight: () => (selected.isExpanded ? move(1) : toggle(selected)),
    ArrowLeft: () => (selected.isExpanded ? toggle(selected) : selected.depth > 1 && select(selected.parent)),
    Enter: () => toggle(selected),
    ' ': () => toggle(selected),
  };
  tree.onkeydown = e => {
    if (!selected || !keys[e.key] || e.altKey || e.ctrlKey || e.metaKey) return;
    e.preventDefault();
    keys[e.key]();
  };
  // A click on an expanded level selects it first, so that its details can be read without collapsing it.
  tree.onclick = ({ target }) => {
    const node = rows[target.closest('[data-row]')?.dataset.row];
    if (node) (node.isExpanded && node !== selected && !target.closest('.ic') ? select : toggle)(node);
  };
  tree.onscroll = draw;
  return (topics, isSearch) => {
    if (isSearch !== (expanded !== browsed)) expanded = isSearch ? new Map() : browsed;
    root = build(topics, separator);
    update();
  };
}
