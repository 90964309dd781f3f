// Login and actions. The password stays in this variable: a browser adds no cookie or cached login to a foreign request.
let authorization = null;
// The response to the login: its name and role, the buttons that it may use, and the audit record.
let session = null;
let pendingAction = null;

// Each request names the role that its confirmation assumes, so that it is refused if the roles have changed.
const ACTIONS = {
  switchover: (group, member) => ({
    label: 'Switch over', title: `Switch over to ${member.name}`,
    text: `${group.leader} will shut down cleanly and ${member.name} will become the leader. `
      + `All connections to ${group.leader} will be closed, and writes will fail until the promotion is over.`,
    endpoint: 'switchover', body: { leader: group.leader, candidate: member.name },
  }),
  restart: (group, member) => ({
    label: 'Restart', title: `Restart ${member.name}`,
    text: `PostgreSQL on ${member.name} will be restarted, and all connections to it will be closed.${effectOnWrites(member)}`,
    endpoint: 'restart', member: member.name,
    body: { role: { leader: 'primary', standby_leader: 'standby_leader' }[member.role] ?? 'replica' },
  }),
  reinitialize: (group, member) => ({
    label: 'Reinitialize', title: `Reinitialize ${member.name}`,
    text: `The data directory of ${member.name} will be deleted and copied again. This cannot be undone. `
      + `Until the copy is complete it can neither serve reads nor take over.${effectOnWrites(member)}`,
    endpoint: 'reinitialize', member: member.name, body: {},
  }),
  pause: () => ({
    label: 'Pause', title: 'Pause automatic failover',
    text: 'PostgreSQL will keep running. Until you resume, no member will take over from a failed leader, '
      + 'and a server that stops will not be started.',
    endpoint: 'config', body: { pause: true },
  }),
  resume: () => ({
    label: 'Resume', title: 'Resume automatic failover',
    text: 'The agents will manage PostgreSQL again: they will start stopped servers, demote a primary without the leader key, '
      + 'and fail over if needed.',
    endpoint: 'config', body: { pause: null },
  }),
};

function effectOnWrites(member) {
  if (member.role === 'leader') return ' It is the leader: writes will fail until it is back.';
  return /^(sync|quorum)/.test(member.role) ? ' It is a synchronous standby: commits may wait until it is back or replaced.' : '';
}

function actionButton(name, group, member) {
  if (!session.may.includes(name)) return null;
  const { label, title } = ACTIONS[name](group, member);
  return button('ask', label, { 'data-key': name, 'data-group': String(group.group), 'data-member': member?.name, 'aria-label': title });
}

function memberButtons(group, member) {
  if (!authorization || !member.reachable) return null;
  const follows = group.leader && member.name !== group.leader;
  const names = present([follows && !member.obstacle && 'switchover', 'restart', follows && 'reinitialize']);
  return present(names.map(name => actionButton(name, group, member)));
}

const groupButtons = group => authorization && actionButton(group.paused ? 'resume' : 'pause', group);

const post = (path, parameters, login, body, timeout) => request(path, parameters, timeout, {
  method: 'POST', body: JSON.stringify(body),
  headers: { Authorization: login, 'Content-Type': 'application/json', 'X-Patroni-UI': '1' },
});

async function logIn() {
  const pair = new TextEncoder().encode(`${$('username').value}:${$('password').value}`);
  const login = `Basic ${btoa(String.fromCharCode(...pair))}`;
  $('password').value = '';
  patch($('login-error'));
  try {
    const response = await post('login', {}, login, undefined, 10_000);
    if (!response.ok) throw new Error((await response.text()).replace(/^not authenticated$/, 'wrong user name or password'));
    session = await response.json();
    authorization = login;
    $('login').close();
  } catch (error) {
    patch($('login-error'), `Not logged in: ${error.message}.`);
  }
}

function askToConfirm(state, data) {
  const group = state.groups.find(group => String(group.group) === data.group);
  const member = group.members.find(member => member.name === data.member);
  // Any member of a group can write its keys.
  const writer = group.group === state.group ? state.name : group.members.find(member => member.reachable)?.name;
  pendingAction = { group: group.group, member: writer, ...ACTIONS[data.key](group, member) };
  patch($('confirm-title'), group.group !== null && `${groupName(group)}: `, `${pendingAction.title}?`);
  patch($('confirm-text'), pendingAction.text);
  patch($('confirmed'), pendingAction.label);
  $('confirm').showModal();
}

async function act() {
  const { title, endpoint, member, group, body } = pendingAction;
  const line = $('result').appendChild(h('div', {}));
  const report = (tone, text) => patch(line, banner(tone, strong(title), `: ${text}`, button('dismiss', 'Dismiss')));
  $('result').querySelectorAll('.banner.ok').forEach(done => done.parentNode.remove());
  report('unknown', 'under way…');
  try {
    const response = await post('action', { endpoint, member, group }, authorization, body, 130_000);
    const isSentence = endpoint !== 'config' || [401, 403, 404, 502].includes(response.status);
    const summary = response.ok ? 'done' : `the configuration could not be written (${response.status}); try again`;
    report(response.ok ? 'ok' : 'critical', isSentence ? await response.text() : summary);
    if (response.status === 401) authorization = null;
  } catch {
    report('warning', 'no response. It may still be carried out: check the cluster before you try again.');
  }
}

