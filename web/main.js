// Entry point of the dashboard: routing, navigation, connection status, search and the API key prompt.
import { $, html, icon, render, ago, now, link } from './dom.js';
import { isStale, onWorker, refresh, start, state, watch, STATE_LABELS } from './store.js';
import { currentCoordinator } from './api.js';
import { dismiss, operate } from './actions.js';
import { acknowledge } from './conditions.js';
import * as alarms from './alarms.js';
import * as overview from './overview.js';
import * as pipelines from './pipelines.js';

// The overview and the lists of alarms and pipelines load with the page. The other screens load on demand.
const SCREENS = [
  ['', 'Overview', async () => overview],
  ['alarms', 'Alarms', async () => alarms],
  ['pipelines', 'Pipelines', async () => pipelines],
  ['graph', 'Graph', () => import('./graph.js')],
  ['topics', 'Topics', () => import('./topics.js')],
  ['deploy', 'Deploy', () => import('./deploy.js')],
  ['connectors', 'Connectors', () => import('./connectors.js')],
  ['events', 'Events', () => import('./events.js')],
  ['cluster', 'Cluster', () => import('./cluster.js')],
  ['p', '', () => import('./pipeline.js')],
  ['g', '', () => import('./group.js')],
  ['c', '', () => import('./connector.js')],
];
// The navigation entry that is highlighted for screens without their own.
const PARENTS = { p: 'pipelines', g: 'pipelines', c: 'connectors' };
const main = $('#main'),
  RETRY_MS = 1000,
  RETRY_MS_MAX = 60000;
let unmount = () => {},
  latestNavigation = 0;

// Tolerate a stray % in a hand-typed URL.
const decoded = part => {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
};

// Shown when a screen's modules fail to load. Browsers may cache a failed import until the page is reloaded, so reload
// as soon as the server responds, with exponential backoff. The API key survives the reload.
function showLoadError() {
  const navigation = latestNavigation,
    reloads = Number(sessionStorage['perun reloads'] || 0);
  render(
    main,
    html`<h1>This screen cannot be loaded</h1>
    <p class="why">${location.host} is not serving the dashboard files, or the browser is blocking them.
    Retrying …</p>`,
  );
  async function retry() {
    const isServed =
      navigation === latestNavigation &&
      (await fetch('./', { cache: 'no-store' }).then(
        response => response.ok,
        () => false,
      ));
    if (navigation !== latestNavigation) return;
    if (!isServed) {
      setTimeout(retry, RETRY_MS);
      return;
    }
    sessionStorage['perun reloads'] = reloads + 1;
    location.reload();
  }
  setTimeout(retry, Math.min(RETRY_MS * 2 ** reloads, RETRY_MS_MAX));
}
async function route() {
  const [, name = '', ...rest] = location.hash.replace(/^#/, '').split('/').map(decoded);
  const screen = SCREENS.find(s => s[0] === name) || SCREENS[0],
    navigation = ++latestNavigation;
  const { mount, title } = await screen[2]().catch(() => ({ mount: showLoadError }));
  if (navigation !== latestNavigation) return;
  if (mount !== showLoadError) sessionStorage.removeItem('perun reloads');
  const { name: focused } = document.activeElement;
  unmount();
  $('#confirm').close();
  dismiss();
  main.replaceChildren();
  main.className = `screen-${screen[0] || 'overview'}`;
  document.title = `${title?.(rest) || screen[1]} - perun`;
  unmount = mount(main, rest) || (() => {});
  nav(name);
  scrollTo(0, 0);
  // A form that changes the URL is rendered again, and its field keeps the focus.
  if (focused) $(`[name="${focused}"]`, main)?.focus();
  // Move the focus so that screen readers announce the new screen.
  if (!main.contains(document.activeElement)) main.focus({ preventScroll: true });
}
function nav(name) {
  const unhealthy = state.pipelines.filter(p => p.health !== 'healthy').length,
    current = PARENTS[name] || name;
  const badge = html`<span class="badge" title="${unhealthy} degraded or failing">${unhealthy}</span>`;
  render(
    $('#nav'),
    html`${SCREENS.filter(s => s[1]).map(
      ([path, label], i) => html`<a href="#/${path}" data-key="${path}"
    ${path === current ? html`aria-current="page"` : ''} aria-keyshortcuts="${i + 1}">${label}${
      path === 'pipelines' && unhealthy ? badge : ''
    }</a>`,
    )}`,
  );
}

function renderHeader() {
  nav(location.hash.split('/')[1] || '');
  const leader = state.members.find(m => m.is_leader),
    denial = sessionStorage['perun key'] ? 'key rejected' : 'not signed in';
  render(
    $('#link'),
    state.downSince || state.denied
      ? html`${icon('fail')}<span>${state.denied ? denial : 'disconnected'}</span>`
      : html`${icon('run')}<span
        title="Connected to ${currentCoordinator()}">${currentCoordinator().replace(/^https?:\/\//, '')}</span>`,
  );
  $('#link').className = `link ${state.downSince || state.denied ? 'bad' : 'ok'}`;
  document.body.classList.toggle('stale', state.ready && isStale());
  const hasNoLeader = state.ready && !state.downSince && !leader;
  const up = state.members.filter(m => m.status !== 'UNREACHABLE'),
    isMajority = up.length * 2 > state.members.length;
  render(
    $('#notice'),
    state.denied && state.ready
      ? html`<p class="notice bad">${icon('fail')}<span><b>Your API key was rejected.</b>
      Showing the last known status. <a href="./">Enter another key</a></span></p>`
      : state.downSince && now() - state.downSince > 1200
        ? html`<p class="notice bad">${icon('fail')}<span><b>The coordinator at ${location.host} has been unavailable for
          ${ago(state.downSince)}.</b>
        ${state.ready ? 'Showing the last known status.' : `${state.why}.`}
        ${state.members.length > 1 ? 'Try the dashboard of another coordinator.' : ''} Retrying …</span></p>`
        : hasNoLeader
          ? html`<p class="notice warn">${icon('wait')}<span><b>No leader.</b> Pipelines keep running, but changes are
            blocked until ${
              isMajority
                ? 'a leader is elected, which usually takes less than a second'
                : `a majority of the coordinators is available (${up.length} of ${state.members.length} reachable)`
            }.</span></p>`
          : html``,
  );
}

// ---- Search dialog for screens, pipelines, groups, workers and connectors ----
const palette = $('#palette');
let choice = 0;
function search(text) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean),
    all = [
      ...SCREENS.filter(s => s[1]).map(s => ['go', s[1], `#/${s[0]}`, '']),
      ...state.pipelines.map(p => [
        p.state,
        p.path,
        link('p', p.group, p.name),
        p.state === 'run' ? onWorker(p.worker_id) : `${STATE_LABELS[p.state]} ${p.error || ''}`,
      ]),
      ...[...new Set(state.pipelines.map(p => p.group))].map(g => [
        'group',
        g,
        link('g', g),
        'group, version history',
      ]),
      ...state.workers.map(w => [
        'worker',
        w.id,
        link('pipelines', `worker:${w.id}`),
        `worker, ${w.status}`,
      ]),
      ...state.connectors.map(c => [
        'connector',
        c.name,
        link('connectors', c.name),
        `connector, ${c.connector_type}`,
      ]),
    ];
  return all.filter(a => words.every(w => `${a[1]} ${a[3]}`.toLowerCase().includes(w))).slice(0, 9);
}
function paint() {
  const list = search($('input', palette)?.value || '');
  choice = Math.max(0, Math.min(choice, list.length - 1));
  const hit = (
    [kind, name, href, note],
    i,
  ) => html`<li id="hit${i}" role="option" aria-selected="${i === choice}"><a href="${href}" tabindex="-1">
    ${STATE_LABELS[kind] ? icon(kind) : html`<i></i>`}<b>${name}</b><span>${note}</span></a></li>`;
  render(
    palette,
    html`<input data-key="q" type="text" role="combobox" aria-label="Search" aria-expanded="true" aria-controls="hits"
      aria-activedescendant="hit${choice}"
      placeholder="Search pipelines, workers and connectors" autocomplete="off" spellcheck="false">
    <ul id="hits" role="listbox" aria-label="Results">${list.map(hit)}${list.length ? '' : html`<li class="none">No results.</li>`}</ul>
    <p class="keys"><kbd>↑</kbd><kbd>↓</kbd> select <kbd>Enter</kbd> open <kbd>Esc</kbd> close</p>`,
  );
}
const openSearch = () => {
  choice = 0;
  paint();
  $('input', palette).value = '';
  paint();
  palette.showModal();
  $('input', palette).focus();
};
palette.addEventListener('input', () => {
  choice = 0;
  paint();
});
palette.addEventListener('click', e => {
  if (e.target === palette || e.target.closest('a')) palette.close();
});
palette.addEventListener('keydown', e => {
  if (e.key === 'ArrowDown' || e.key === 'ArrowUp') {
    choice += e.key === 'ArrowDown' ? 1 : -1;
    e.preventDefault();
    paint();
  }
  if (e.key === 'Enter') {
    const a = $('[aria-selected=true] a', palette);
    if (a) {
      location.hash = a.getAttribute('href');
      palette.close();
    }
  }
});
$('#find').addEventListener('click', openSearch);
// Handle the skip link here, because the router would treat #main as a screen.
$('.jump').addEventListener('click', e => {
  e.preventDefault();
  main.focus();
});
$('#theme').addEventListener('click', () => {
  const chosen = document.documentElement.dataset.theme,
    dark = chosen ? chosen === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches;
  localStorage.theme = document.documentElement.dataset.theme = dark ? 'light' : 'dark';
  dispatchEvent(new Event('themechange'));
});
if (localStorage.theme) document.documentElement.dataset.theme = localStorage.theme;
addEventListener('keydown', e => {
  if ($('dialog[open]') || (e.target.matches('input, textarea, select') && e.key !== 'Escape')) return;
  if (e.key === '/' || (e.key === 'k' && (e.ctrlKey || e.metaKey))) {
    e.preventDefault();
    openSearch();
    return;
  }
  if (e.ctrlKey || e.metaKey || e.altKey) return;
  const screen = SCREENS.filter(s => s[1])[Number(e.key) - 1];
  if (screen) location.hash = `#/${screen[0]}`;
});

matchMedia('(prefers-color-scheme: dark)').onchange = () => dispatchEvent(new Event('themechange'));
main.addEventListener('click', ({ target }) => {
  if (target.dataset.operation) operate(target);
  else if (target.dataset.acknowledge) acknowledge(target);
});
addEventListener('hashchange', route);
watch(renderHeader);
for (await refresh(); !state.ready; await refresh()) {
  if (state.denied) {
    render(
      main,
      html`<form class="key"><h1>This cluster requires an API key</h1>
      <p class="why">A key with the viewer role is enough for read-only access. The key is stored only in this browser
      tab.</p>
      <p class="fields"><input type="password" name="key" aria-label="API key" placeholder="API key"
      autocomplete="off" required><button class="button main">Sign in</button></p>
      ${sessionStorage['perun key'] ? html`<p class="why" role="alert">${icon('fail')} Invalid API key.</p>` : ''}</form>`,
    );
    $('input', main).focus();
    await new Promise(done => {
      $('form', main).onsubmit = e => {
        e.preventDefault();
        sessionStorage['perun key'] = $('input', main).value;
        done();
      };
    });
  } else await new Promise(done => setTimeout(done, 400));
}
start(); // Not awaited, so that the first paint does not wait for the event history.
await route();
performance.mark('painted');
setInterval(renderHeader, 1000);
