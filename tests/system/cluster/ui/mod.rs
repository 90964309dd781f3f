//! The page at /ui in a real browser.

pub mod browser;

use super::harness::{Cluster, Node, NodeOptions};
use browser::Browser;
use serde_json::{Value, json};

pub fn page(node: &Node) -> String {
    format!("http://127.0.0.1:{}/ui", node.api_port)
}

/// Members with these settings and a login. The first is the leader.
fn start(test: &str, members: &[Value]) -> (Cluster, Browser) {
    let browser = Browser::start();
    let mut cluster = Cluster::new(test);
    let common = json!({
        "restapi": {"authentication": {"username": "admin", "password": "pä:ss"}},
        "postgresql": {"parameters": {"fsync": "on"}, "basebackup": {"checkpoint": "fast"}},
    });
    for (number, config) in members.iter().enumerate() {
        cluster.add(NodeOptions::new(number).with(common.clone()).with(config.clone()));
        cluster.wait_leader(40);
    }
    (cluster, browser)
}

#[apply(system_test)]
fn the_page_follows_a_failover_away_from_its_own_member() {
    let members = [
        json!({"tags": {"site": "berlin"}, "bootstrap": {"dcs": {"synchronous_mode": true}}}),
        json!({"tags": {"site": "berlin"}}),
        json!({"tags": {"site": "paris", "nosync": true}, "postgresql": {"recovery_conf": {"recovery_min_apply_delay": "1h"}}}),
    ];
    let (mut cluster, mut browser) = start("ui-failover", &members);
    cluster.wait_streaming(2, 60);
    browser.open(&page(&cluster.nodes[0]));
    browser.see(".member.leader", "postgres-0");
    browser.see(".site", "site: paris");
    browser.see(".tiles", "Commits wait for postgres-1.");
    browser.see(".tiles", "postgres-1 would take over");
    browser.see(".tiles", "No acknowledged commit would be lost");
    browser.see("[data-key=postgres-2]", "Cannot take over: it is not in the sync key");
    browser.wait("document.querySelectorAll('.edges .synchronous').length === 1");

    cluster.nodes[0].sql("CREATE TABLE t AS SELECT generate_series(1, 50000)").unwrap();
    browser.see("[data-key=postgres-2]", "MB · ");
    browser.see("[data-key=postgres-2]", "Replay waits for its delay");
    cluster.nodes[2].sql("SELECT pg_wal_replay_pause()").unwrap();
    browser.see(".findings", "Resume it with");
    cluster.nodes[2].sql("SELECT pg_wal_replay_resume()").unwrap();
    browser.see("#curves", " MB");
    browser.see("#curves", "Lowest lease");
    browser.see(".uri", "patroni connect 127.0.0.1:");
    browser.see(".drivers", "Connection strings without a local proxy");
    browser.check_layout("ui", "light");

    cluster.nodes[0].kill_agent();
    cluster.nodes[0].kill_postmaster();
    browser.see("#alerts", "postgres-0 stopped responding");
    browser.see(".member.leader", "postgres-1");
    // On etcd v2 the failover waits for the keys to expire, and only the member's slot is left.
    browser.see(".member.down", if crate::cluster::harness::is_version_2() { "postgres_0" } else { "postgres-0" });
    browser.see(".incident", "postgres-1 took over.");
    browser.see(".incident", "postgres-2 did not win: it is not in the sync key");
    browser.check_layout("ui", "dark");
    assert_eq!(browser.count(".incident"), 1);
    browser.press(".incident summary");
    browser.see(".incident .events", "postgres-1 is being promoted: ");
    browser.see(".incident .events", "postgres-1 is the leader");

    // Open the link on the member that was killed, which has reloaded its history.
    browser.press(".incident [data-key$='postgres-1 is being promoted'] a");
    browser.see("#ranges", "Link to");
    let moment = browser.eval("location.hash");
    cluster.nodes[0].start();
    cluster.wait("the restarted agent", 40, || cluster.nodes[0].get("/ui").code == 200);
    browser.open(&format!("{}{}", page(&cluster.nodes[0]), moment.as_str().unwrap()));
    browser.see("#events [aria-current]", "postgres-1 is being promoted");
    browser.see("#events", "postgres-0 is bootstrapping a new cluster");

    cluster.freeze_store();
    browser.see("#alerts", "cannot read the DCS");
    cluster.thaw_store();
    cluster.nodes.iter_mut().rev().for_each(Node::kill_agent);
    browser.see("#alerts", "no longer responds");
    assert_eq!(browser.errors, [""; 0]);
}

#[apply(system_test)]
#[needs(Full, Etcd3)]
fn many_members_are_a_table_and_an_unreachable_leader_has_a_countdown() {
    let (cluster, mut browser) = start("ui-many", &[json!({}), json!({})]);
    cluster.wait_streaming(1, 60);
    let member = json!({"role": "replica", "state": "running", "timeline": 1, "tags": {"nostream": true}}).to_string();
    for number in 2..30 {
        assert!(cluster.store.put(&format!("/service/{}/members/m{number}", cluster.scope), &member));
    }
    browser.open(&page(&cluster.nodes[1]));
    browser.wait("document.querySelectorAll('.many tbody tr').length === 30");
    browser.see("tr[data-key=postgres-1]", "Streaming");
    cluster.nodes[0].agent.signal("STOP");
    browser.see(".tiles", "Its lease ends in");
    browser.check_layout("many", "light");
    cluster.nodes[0].agent.signal("CONT");
    assert_eq!(browser.errors, [""; 0]);
}

#[apply(system_test)]
#[needs(Full)]
fn each_site_has_a_tile_for_its_loss() {
    let members = ["east", "east", "west"].map(|site| json!({"site": site}));
    let (cluster, mut browser) = start("ui-sites", &members);
    cluster.wait_streaming(2, 60);
    browser.open(&page(&cluster.nodes[0]));
    browser.see(".tiles.sites", "If site west were lost now");
    browser.see(".tiles.sites", "postgres-2 would take over");
    browser.check_layout("sites", "light");
    assert_eq!(browser.errors, [""; 0]);
}

#[apply(system_test)]
#[needs(Full, PackagedPostgres)]
fn backups_have_tiles_and_their_texts_stay_text() {
    let dcs = json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": "true"}}});
    let (cluster, mut browser) = start("ui-backups", &[json!({"bootstrap": {"dcs": dcs}})]);
    browser.open(&page(&cluster.nodes[0]));
    browser.see(".member.leader", "Running");
    assert_eq!(browser.count(".backups"), 0);
    let repo = cluster.dir.join("<b>bold").display().to_string();
    let (code, text) = cluster.ctl(&["backup", "enable", "--repo", &repo]);
    assert_eq!(code, 0, "{text}");
    for text in [repo.as_str(), "Full backup of", "The archive was checked", "patronictl backup verify"] {
        browser.see(".backups", text);
    }
    assert_eq!(browser.count("b, .backups .critical"), 0);
    browser.check_layout("backups", "light");
    assert_eq!(browser.errors, [""; 0]);
}

/// Presses a button, reads what will happen, confirms, and waits for the result.
#[track_caller]
fn act(browser: &mut Browser, button: &str, sentence: &str, result: &str) {
    browser.press(button);
    browser.see("#confirm[open]", sentence);
    browser.press("#confirmed");
    browser.see("#result", result);
}

#[apply(system_test)]
fn actions_need_the_login_and_names_stay_text() {
    // On Kubernetes, the member name is the pod name.
    let name = if crate::cluster::harness::is_kubernetes() { "postgres-1" } else { "<img src=x onerror=alert(1)>\"&'" };
    let marked = json!({"name": name, "tags": {"site": "</script><b>bold</b>"}});
    let (mut cluster, mut browser) = start("ui-actions", &[json!({}), marked]);
    cluster.nodes[1].name = name.to_owned();
    browser.open(&page(&cluster.nodes[0]));
    browser.see(".member", "Streaming from postgres-0");
    browser.see(".site", "</script><b>bold</b>");
    browser.see("#events", &format!("{name} is following the leader"));
    assert_eq!(browser.count("#groups button"), 0);

    // The page may have reloaded itself for the member that joined.
    browser.open(&page(&cluster.nodes[0]));
    browser.press("#session button");
    browser.fill("#username", "admin");
    browser.fill("#password", "wrong");
    browser.press("#login .primary");
    browser.see("#login-error", "wrong user name or password");
    assert_eq!(browser.count("#groups button"), 0);
    browser.fill("#password", "pä:ss");
    browser.press("#login .primary");

    let is_paused = || cluster.key("config").unwrap().contains("pause");
    browser.press("[data-key=pause]");
    browser.press("#confirm [data-do=close]");
    assert!(browser.count("#result *") == 0 && !is_paused());
    act(&mut browser, "[data-key=pause]", "no member will take over", "Pause automatic failover: done");
    assert!(is_paused());
    act(&mut browser, "[data-key=resume]", "manage PostgreSQL again", "Resume automatic failover: done");
    assert!(!is_paused());

    let before = [0, 1].map(|number| cluster.nodes[number].postmaster());
    act(&mut browser, ".member:not(.leader) [data-key=restart]", name, "restarted successfully");
    assert_eq!([0, 1].map(|number| cluster.nodes[number].postmaster() == before[number]), [true, false]);
    let marker = cluster.nodes[1].data_dir.join("marker");
    std::fs::write(&marker, "").unwrap();
    act(&mut browser, "[data-key=reinitialize]", "will be deleted", "reinitialize started");
    cluster.wait("a new copy", 60, || !marker.exists() && cluster.nodes[1].get("/readiness").code == 200);
    cluster.switch_over_by(1, || {
        act(&mut browser, "[data-key=switchover]", &format!("{name} will become the leader"), "Switch over to");
        browser.wait("!document.querySelector('#result .unknown')");
        let text = browser.eval("document.querySelector('#result').lastChild.innerText").to_string();
        (if text.contains("Successfully") { 200 } else { 503 }, text)
    });
    browser.see(".member.leader h3", name);
    browser.see(".incident", &format!("postgres-0 handed over in a switchover. {name} took over."));
    browser.see(".incident", "admin from 127.0.0.1");
    browser.press(".incident summary");
    browser.see(".incident .events", "postgres-0 is handing over to another member");
    browser.see("#audit", &format!("admin from 127.0.0.1 switchover postgres-0 -> {name}: done"));
    assert_eq!(browser.count("img, b"), 0);
    browser.check_layout("actions", "light");

    let tree = browser.call("Accessibility.getFullAXTree", json!({}));
    let needs_name =
        |node: &&Value| ["button", "link", "image", "combobox"].iter().any(|role| node["role"]["value"] == *role);
    let controls: Vec<_> = tree["nodes"].as_array().unwrap().iter().filter(needs_name).collect();
    assert!(controls.len() > 10 && controls.iter().all(|node| node["name"]["value"] != ""), "{controls:?}");
    a_named_login_gets_its_own_buttons(&cluster, &mut browser);
    assert_eq!(browser.errors, [""; 0]);
    another_origin_can_neither_read_nor_act(&cluster, &mut browser);
}

fn a_named_login_gets_its_own_buttons(cluster: &Cluster, browser: &mut Browser) {
    for (role, restarts) in [("viewer", 0), ("operator", 2)] {
        browser.press("#session button");
        assert_eq!(browser.count("#audit *"), 0);
        browser.press("#session button");
        browser.fill("#username", role);
        browser.fill("#password", &super::logins::create(cluster, role, role));
        browser.press("#login .primary");
        browser.see("#audit", &format!("login create {role} as {role}"));
        assert_eq!(["restart", "reinitialize"].map(|key| browser.count(&format!("[data-key={key}]"))), [restarts, 0]);
    }
    assert_eq!(cluster.ctl(&["login", "revoke", "operator"]).0, 0);
    browser.see("#session", "Log in");
}

/// The other member's status stands for a foreign page: it has another origin and no policy.
fn another_origin_can_neither_read_nor_act(cluster: &Cluster, browser: &mut Browser) {
    browser.open(&format!("http://127.0.0.1:{}/patroni", cluster.nodes[1].api_port));
    browser.see("body", "batman");
    let pause = "{method: 'POST', body: '{\"pause\": true}', headers: {'X-Patroni-UI': '1', Authorization: 'Basic YWRtaW46cMOkOnNz'}}";
    for (node, expected) in [(0, json!("blocked")), (1, json!(200))] {
        for (path, options) in [("state", "{}"), ("action?endpoint=config", pause)] {
            let url = page(&cluster.nodes[node]);
            assert_eq!(
                browser.eval(&format!("fetch('{url}/{path}', {options}).then(r => r.status, () => 'blocked')")),
                expected
            );
        }
        assert_eq!(cluster.key("config").unwrap().contains("pause"), node == 1);
    }
}
