// Connector form. Creates, tests, edits and deletes a connector. The types and fields come from GET /connector-types.
import { html, icon, render, plural, options, link, segments, $ } from './dom.js';
import { get, send } from './api.js';
import { BROWSABLE } from './samples.js';
import { loadConnectors } from './store.js';
import { attempt, confirm } from './actions.js';

// Parameters that are shown without opening "More settings", in addition to the required ones.
const COMMON = ['host', 'port', 'url', 'database', 'username', 'password', 'token', 'tls', 'sslmode'];

export const title = ([name]) => (name ? `Connector ${name}` : 'New connector');

function control({ name, kind, choices, multiline, default: fallback }, value = '') {
  if (choices) {
    const shown = new Set([...choices, value].filter(Boolean));
    return html`<select data-param="${name}"><option value="">default${fallback ? ` (${fallback})` : ''}</option>
      ${options([...shown], value)}</select>`;
  }
  if (multiline) return html`<textarea data-param="${name}" spellcheck="false">${value}</textarea>`;
  return html`<input data-param="${name}" value="${value}" placeholder="${fallback ?? ''}" spellcheck="false"
    ${kind === 'secret' ? html`type="password" autocomplete="new-password"` : ''}
    ${kind === 'number' ? html`inputmode="numeric"` : ''}>`;
}

function hint({ kind, help, min, max, default_note: note }) {
  const sentences = [
    help,
    kind === 'number' && `From ${min} to ${max}.`,
    note && `Default: ${note}.`,
    kind === 'secret' && 'A value, env:PERUN_SECRET_NAME or file:NAME.',
  ];
  return sentences.filter(Boolean).join(' ').replaceAll('`', '');
}

function paramFields(type, values) {
  const field = param =>
    html`<label>${param.name}${control(param, values[param.name])}<small>${hint(param)}</small></label>`;
  const { common = [], other = [] } = Object.groupBy(type.params, ({ name }) =>
    [...type.requires_one_of, ...COMMON].includes(name) || name in values ? 'common' : 'other',
  );
  const position = ({ name }) => [...COMMON, name].indexOf(name);
  common.sort((a, b) => position(a) - position(b));
  return html`<div data-key="${type.name}"><p class="why">${type.source ? 'A source and a sink.' : 'A sink.'}
    ${type.requires_one_of.length ? `Requires ${type.requires_one_of.join(' or ')}.` : ''}
    The address must be reachable from the workers.</p><div class="form">${common.map(field)}</div>
    <details><summary>More settings (${other.length})</summary>
    <div class="form">${other.map(field)}</div></details></div>`;
}

function mountForm(form, types, saved) {
  // The catalog omits the types that a cluster cannot use, but such a connector can still be stored and deleted.
  if (saved && !types.some(t => t.name === saved.connector_type)) {
    const params = Object.keys(saved.params).map(name => ({ name }));
    types.push({ name: saved.connector_type, requires_one_of: [], params });
  }
  const fixed = saved ? html`disabled` : '',
    typeNames = types.map(t => t.name);
  render(
    form,
    html`<div class="form pad">
    <label>Name<input id="name" value="${saved?.name}" required ${fixed}>
      <small>Rules use it in .from() and .to()</small></label>
    <label>Type<select id="type" ${fixed}>${options(typeNames, saved?.connector_type)}</select></label>
    <label>Description<input id="description" value="${saved?.description}"></label></div>
    <div class="pad" id="params"></div>
    <footer class="pad"><button class="button main" id="save">Save</button>
    <button class="button" id="test">Test connection</button><span id="outcome" role="status"></span>
    ${saved ? html`<button type="button" class="button" id="delete">Delete</button>` : ''}</footer>`,
  );
  const type = () => types.find(t => t.name === $('#type', form).value),
    path = saved && `/connectors/${segments(saved.name)}`;
  const drawParams = () => render($('#params'), paramFields(type(), saved?.params ?? {})),
    report = (mark, text) => render($('#outcome', form), html`${icon(mark)} ${text}`);
  const read = () => ({
    name: $('#name').value.trim(),
    connector_type: type().name,
    description: $('#description').value,
    params: Object.fromEntries(
      [...form.querySelectorAll('[data-param]')].filter(e => e.value).map(e => [e.dataset.param, e.value]),
    ),
  });
  const leave = async hash => {
    if (form.isConnected) await loadConnectors();
    if (form.isConnected) location.hash = hash;
  };

  const test = async connector => {
    report('wait', 'Connecting …');
    const result = await send('POST', '/connectors/test', connector);
    if (!result.ok) throw new Error(result.error);
    const { verified, traits = {}, topic, problem } = result.broker ?? {},
      connected = `Connected to ${result.address || connector.name} from ${result.worker_id} in ${result.elapsed_ms} ms`,
      findings = Object.values(traits);
    if (problem) findings.push(`delivery is not verified on topic ${topic}: ${problem}`);
    if (verified && !findings.length) findings.push('the broker supports exactly-once delivery');
    report('run', [connected, ...findings].join('; '));
  };
  const create = async connector => {
    await send('POST', '/connectors', connector);
    await leave(link(BROWSABLE[type().name] ? 'topics' : 'connectors', connector.name));
  };
  const update = async connector => {
    const { rolled_pipelines: affected, may_duplicate } = await send('PUT', `${path}?dry_run=true`, connector),
      duplicates = html`<p class="bad" id="duplicates">A broker session changes, so messages may be processed twice or
        lost.</p>`,
      effect = html`<p class="why">${plural(affected.length, 'pipeline')} will reconnect with the new settings.</p>
        ${may_duplicate ? duplicates : ''}`;
    if (!form.isConnected || (affected.length && !(await confirm(`Update ${saved.name}?`, effect, 'Update')))) return;
    report('wait', 'Saving …');
    const result = await send('PUT', may_duplicate ? `${path}?allow_duplicates=true` : path, connector),
      [failed] = result.not_running;
    if (failed) throw new Error(`Saved, but not applied to ${failed.pipeline}: ${failed.error || failed.status}`);
    await leave(link('connectors', saved.name));
  };
  const remove = async () => {
    if (!(await confirm(`Delete ${saved.name}?`, html`<p class="why">This cannot be undone.</p>`, 'Delete'))) return;
    await send('DELETE', path);
    await leave('#/connectors');
  };

  form.onsubmit = async e => {
    e.preventDefault();
    const button = e.submitter,
      work = button.id === 'test' ? test : saved ? update : create;
    button.disabled = true;
    await work(read()).catch(error => report('fail', error.message));
    button.disabled = false;
  };
  form.oninput = () => $('#outcome').replaceChildren();
  $('#type').onchange = drawParams;
  if (saved) $('#delete').onclick = () => attempt(`delete ${saved.name}`, remove);
  else $('#name').focus();
  drawParams();
}

export function mount(root, [name]) {
  render(
    root,
    html`<p class="crumb"><a href="#/connectors">Connectors</a></p><h1>${name || 'New connector'}</h1>
    <form class="panel settings" autocomplete="off"><p class="placeholder">Loading …</p></form>`,
  );
  const form = $('form', root);
  Promise.all([get('/connector-types'), name ? get(`/connectors/${segments(name)}`) : null]).then(
    ([{ types }, saved]) => form.isConnected && mountForm(form, types, saved),
    e => render(form, html`<p class="placeholder">${e.message}</p>`),
  );
}
