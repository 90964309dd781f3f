// Refreshing, the move to another member, and the handlers.

const REFRESH_PAUSE = 400;
const STATE_TIMEOUT = 4500;
// One lost request is no reason to leave.
const LEAVE_AFTER = 2000;
const RELOAD_AFTER = 10_000;
// The Content-Security-Policy lets the page probe these members.
const probeOrigins = document.documentElement.dataset.origins.split(' ');
let state = null;
let failure = null;

const otherMembers = () => (state?.groups.find(group => group.group === state.group)?.members ?? [])
  .filter(member => member.name !== state.name && member.origin && member.latest);

function alerts() {
  const links = otherMembers().map(member => h('a', { href: `${member.origin}/ui${location.hash}` }, member.name));
  if (failure) {
    return banner('critical', strong(`${state?.name ?? 'This member'} ${failure.busy ? 'has too many viewers' : 'no longer responds'}.`),
      state && ` This is the cluster as of ${clock(state.time)}.`, links.length ? ' Trying other members:' : ' Trying again.', links);
  }
  // A link is untrusted input, so its text is shown only if it names a member.
  const from = fragment().get('from');
  const isMember = [...histories.values()].some(entry => entry.name === from || entry.events.some(event => event.member === from));
  return [
    from && banner('warning', `${isMember ? from : 'The previous member'} stopped responding. This is the page of ${state.name}.`,
      button('arrived', 'Dismiss')),
    state.store_failed && banner('critical', `${state.name} cannot read the DCS. `,
      state.store_seen && `The leader key and the list of members are as of ${clock(state.store_seen)}.`,
      links.length > 0 && ' Compare with:', links),
  ];
}

function renderState() {
  if (!state && !failure) return;
  document.body.classList.toggle('stale', Boolean(failure));
  patch($('alerts'), alerts());
  patch($('connection'), icon(failure ? 'critical' : 'ok'), failure ? ' Disconnected' : ` Live from ${state.name}`);
  if (!state) return;
  document.title = `${failure ? 'Disconnected' : verdict(state)[1]} · ${state.scope} · Patroni`;
  patch($('scope'), state.scope);
  patch($('session'), authorization && h('span.badge', {}, `${session.login} (${session.role})`), authorization && ' ', state.login ? button('session', authorization ? 'Log out' : 'Log in') : h('span.badge', {}, 'Read-only'));
  renderCluster(state);
  renderAudit();
}

function render() {
  renderState();
  if (state) renderHistory(state);
}

// The browser goes to the other member's own page, so no member has to accept a foreign origin.
async function leave() {
  const probe = async ({ origin }) => {
    await fetch(`${origin}/liveness`, { mode: 'no-cors', credentials: 'include', cache: 'no-store', signal: AbortSignal.timeout(3000) });
    return origin;
  };
  const origin = await Promise.any(otherMembers().map(probe)).catch(() => null);
  if (!origin) return;
  const parameters = fragment();
  parameters.set('from', state.name);
  await navigate(() => location.replace(`${origin}/ui#${parameters}`));
}

// A second navigation would cancel the first.
function navigate(go) {
  go();
  return new Promise(resolve => setTimeout(resolve, RELOAD_AFTER));
}

async function refresh() {
  const response = await request('state', {}, STATE_TIMEOUT).catch(() => null);
  const fresh = response?.ok && await response.json().catch(() => null);
  if (!fresh) {
    failure = { since: failure?.since ?? Date.now(), busy: response?.status === 429 };
    renderState();
    if (Date.now() - failure.since >= LEAVE_AFTER) await leave();
    return;
  }
  [state, failure] = [fresh, null];
  if (!state.login) authorization = null;
  refreshSession();
  for (const group of state.groups) {
    refineLag(group, state.time);
    trackLease(group, state.time);
  }
  loadHistories(state, () => renderHistory(state));
  renderState();
  // Only a reload brings a policy with members that have joined since.
  const others = otherMembers(), isOutdated = others.length && !others.some(member => probeOrigins.includes(member.origin));
  if (isOutdated && !authorization && !$('login').open && performance.now() > RELOAD_AFTER) await navigate(() => location.reload());
}

// A hidden tab sends nothing.
function loop() {
  if (document.hidden) document.addEventListener('visibilitychange', loop, { once: true });
  else refresh().finally(() => setTimeout(loop, REFRESH_PAUSE));
}

function dropFromFragment(name) {
  const parameters = fragment();
  parameters.delete(name);
  history.replaceState(null, '', `#${parameters}`);
}

const CLICKS = {
  session: () => { if (authorization) authorization = null; else $('login').showModal(); },
  close: target => target.closest('dialog').close(),
  ask: target => askToConfirm(state, target.dataset),
  dismiss: target => target.closest('.banner').parentNode.remove(),
  arrived: () => dropFromFragment('from'),
  now: () => dropFromFragment('at'),
  range: target => { chosenRange = Number(target.dataset.range); },
  moment: target => { location.hash = linkTo(Number(target.dataset.at)); },
  point: (target, event) => {
    const { x, width } = target.getBoundingClientRect();
    location.hash = linkTo(Number(target.dataset.start) + target.dataset.length * (event.clientX - x) / width);
  },
};

document.addEventListener('click', event => {
  const target = event.target.closest('[data-do]');
  if (!target) return;
  CLICKS[target.dataset.do](target, event);
  render();
});
$('groups').addEventListener('change', event => {
  chosenTag = event.target.value;
  render();
});
$('login').addEventListener('submit', event => {
  event.preventDefault();
  logIn().then(render);
});
$('confirm').addEventListener('submit', act);
$('plain-http').hidden = isSecureContext;
addEventListener('hashchange', render);
addEventListener('resize', render);
loop();
