// Why does it not run, and what happened to it?
import { html, icon, render, rate, count, clock, $ } from './dom.js';
import { state, watch, watchOperators, WORDS } from './store.js';
import { get, send } from './api.js';
import { colour } from './vpl.js';
import { about, stories, tell } from './stories.js';
import { mount as trace, mark } from './trace.js';

const RETRY_MS = 1000;

export const title = ([group, name]) => `${group}/${name}`;

// One story as this pipeline saw it.
function told(story, path) {
  const move = story.moves?.find(m => m.path === path);
  if (!move) return tell(story);
  if (!move.end) return [`Waits on ${move.to}`, story.worker ? `since ${story.worker} was lost` : move.reason];
  const why = story.worker ? `${move.after} ms after ${story.worker} was lost: ${story.why}` : `${move.reason === 'manual' ? 'asked for' : move.reason}, ${move.after} ms`;
  return [`Moved to ${move.to}`, why];
}

function cause(p) {
  const others = stories(state.events).find(s => s.kind === 'unreached' && s.path === p.path);
  const [connector] = [...state.health || []].find(([, health]) => health.waiting.includes(p.path)) || [];
  const next = p.state === 'wait'
    ? `${p.worker_id || 'The cluster'} goes on trying; it runs by itself as soon as the cause is gone. What its broker session holds waits for it.`
    : 'It is tried again after 1, 2, 4 .. 30 s.';
  return html`<div class="reason"><b>Why it does not run</b><ul><li>${p.error || 'It has just been assigned.'}${connector
    ? html`. <a href="#/connectors/${encodeURIComponent(connector)}">Connector ${connector}</a>` : ''}</li>
    ${others ? html`<li>${tell(others)[1]}: no other worker reaches it either.</li>` : ''}<li>${next}</li></ul></div>`;
}

function head(p, { base, version, refused }) {
  const others = state.workers.filter(w => w.status === 'ready' && w.id !== p.worker_id);
  return html`<p class="crumb"><a href="#/pipelines">Pipelines</a> / <a href="#/g/${encodeURIComponent(p.group)}" title="Its versions, and the way back">${p.group}</a></p>
    <div class="titled"><h1>${p.name}</h1><span class="state">${icon(p.state)}${WORDS[p.state]}${p.worker_id ? ` on ${p.worker_id}` : ', on no worker'}</span>
      <span class="end">
        <select class="button" id="target" aria-label="Move to another worker"><option value="">Move to …</option>${others.map(w => html`<option>${w.id}</option>`)}</select>
        <a class="button" href="#/deploy/${encodeURIComponent(p.group)}/${encodeURIComponent(base)}">Edit</a></span></div>
    <p class="facts"><span><b>${rate(p.inRate)}</b>/s in</span><span><b>${rate(p.outRate)}</b>/s out</span>
      <span><b>${count(p.in || 0)}</b> in, <b>${count(p.out || 0)}</b> out since it began here</span>
      ${p.filtered >= 0 ? html`<span><b>${count(p.filtered)}</b> without output</span><span class="${p.errors ? 'bad' : ''}"><b>${count(p.errors)}</b> errors</span>
        <span><b>${count(p.rejected)}</b> rejected</span><span><b>${count(p.doubled)}</b> came again</span>` : ''}<span><a href="#/g/${encodeURIComponent(p.group)}">version ${version}</a>, epoch ${p.epoch}</span></p>
    ${refused ? html`<p class="reason" role="alert">${icon('fail')} Not moved: ${refused}</p>` : ''}
    ${p.state === 'run' || p.state === 'move' ? '' : cause(p)}`;
}

// Line -> how many events came to its operators and left them, and at which one the others stayed.
function flow(operators) {
  const lines = new Map();
  for (const { line, operator, events_in, events_out } of operators) {
    const known = lines.get(line) || { in: events_in, steps: [] };
    known.steps.push(`${operator}: ${count(events_in)} in, ${count(events_out)} out`);
    lines.set(line, Object.assign(known, { out: events_out }));
  }
  return lines;
}
const passage = f => f ? html`<span class="count" title="${f.steps.join('\n')}">${count(f.in)} in, ${count(f.out)} out</span>` : '';

// `ended`: line -> how many of the last inputs end there
const line = (text, number, { ended, flowing }) => html`<div><span>${number}</span><code>${colour(text)}</code><span class="counts">${
  ended.has(number) ? mark(ended.get(number), number) : ''}${passage(flowing.get(number))}</span></div>`;
const program = (source, counts, problem) => html`<header><h2>Program</h2></header>${source === null ? html`<p class="empty pad">${problem || 'Reading …'}</p>` : html`<div class="code">
  ${source.replace(/\n$/, '').split('\n').map((text, i) => line(text, i + 1, counts))}</div>`}`;

export function mount(root, [group, name]) {
  const path = `${group}/${name}`, shown = { base: name.replace(/#\d+$/, ''), version: 0, refused: '' };
  let source = null, isGone = false, problem = '', again = 0, isLeft = false;
  const counts = { ended: new Map(), flowing: new Map() };
  render(root, html`<div id="head"></div><div class="two"><section class="panel" id="program"></section>
    <section class="panel" id="live"></section><section><h2>What happened to it</h2><ol class="brief" id="past"></ol></section></div>`);

  const own = story => story.raw.find(e => /^group_/.test(e.kind) && (e.detail?.name || e.subject.id) === group);        // among those of other groups
  const isMine = s => s.path === path || s.moves?.some(m => m.path === path)
    || s.raw.some(e => e.detail?.group === group && e.detail?.pipeline === name)
    || own(s);
  const past = story => {
    const [a, b] = told(own(story) ? { ...story, text: about(own(story)), more: 0 } : story, path);
    return html`<li data-key="${story.key}"><time>${clock(story.at)}</time><span><b>${a}</b> ${b}</span></li>`;
  };
  const update = () => {
    if (isLeft) return;                                    // an answer that came late
    const p = state.byId.get(path), mine = stories(state.events).filter(isMine).slice(0, 8);
    render($('#head'), !isGone && p ? head(p, shown)
      : html`<p class="crumb"><a href="#/pipelines">Pipelines</a></p><h1>${path}</h1><p class="empty">${problem || 'Looking for it …'}</p>`);
    $('.two', root).hidden = isGone;
    render($('#program'), program(source, counts, problem));
    render($('#past'), mine.length ? html`${mine.map(past)}` : html`<li><span class="empty">Nothing in the history.</span></li>`);
  };
  const load = async () => {
    try {
      const g = await get(`/pipeline-groups/${encodeURIComponent(group)}`);
      source = g.sources[shown.base] ?? null;
      shown.version = g.version;
      isGone = source === null;
      problem = isGone ? `Group ${group} has no pipeline ${name}.` : '';
    } catch (e) {
      isGone = e.status === 404;
      problem = e.message;
      if (!isGone && !isLeft) again = setTimeout(load, RETRY_MS);
    }
    update();
  };
  root.onchange = async e => {
    if (e.target.id !== 'target' || !e.target.value) return;
    try {
      await send('POST', `/pipelines/${encodeURIComponent(group)}/${encodeURIComponent(name)}/migrate`, { target_worker_id: e.target.value });
      shown.refused = '';
    } catch (error) { shown.refused = error.message; }
    e.target.value = '';
    update();
  };
  const [untrace, showLine] = trace($('#live'), [group, name], rules => {
    counts.ended = new Map();
    for (const { line, n } of rules) counts.ended.set(line, (counts.ended.get(line) || 0) + n);
    render($('#program'), program(source, counts, problem));
  });
  $('#program').onclick = e => { if (e.target.dataset.line) showLine(Number(e.target.dataset.line)); };
  const uncount = watchOperators(path, operators => {
    counts.flowing = flow(operators);
    render($('#program'), program(source, counts, problem));
  });
  load();
  const stop = watch(update);
  return () => { isLeft = true; stop(); untrace(); uncount(); clearTimeout(again); root.onchange = null; };
}
