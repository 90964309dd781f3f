//! Lints and renders the Helm chart.

use super::{agent_settings, fits_its_kind, lost, manifests};
use patroni::config::backup::Policy;
use patroni::config::settings::SynchronousMode;
use patroni::config::yaml;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

/// Turns on everything that is off by default.
const EVERYTHING: &str = "tls.existingSecret=tls,siteFromZone=true,monitoring.podMonitor=true,monitoring.rules=true,\
    monitoring.labels.release=prometheus,networkPolicy.restApi[0].namespaceSelector.matchLabels.name=monitoring,\
    spread.nodes=preferred,spread.zones=required,storage.className=fast,image.pullSecrets={registry},nodeSelector.disk=ssd,\
    tolerations[0].operator=Exists,priorityClassName=high,podLabels.team=a,podAnnotations.note=b,resources.limits.memory=2Gi,\
    extraVolumes[0].name=more,extraVolumes[0].secret.secretName=more,extraVolumeMounts[0].name=more,\
    extraVolumeMounts[0].mountPath=/more,postgresql.pgHba={hostssl app app all cert},synchronous.mode=on,\
    synchronous.strict=true,synchronous.count=2,postgresql.parameters.max_connections=200,application.database=shop,\
    sidecars[0].name=exporter,sidecars[0].image=exporter,sidecars[0].ports[0].containerPort=9187,\
    services.primary.type=LoadBalancer,services.replicas.annotations.a=b,fromBackup.repo=s3://b/prod,fromBackup.stanza=db,\
    fromBackup.existingSecret=source,fromBackup.options.repo1-s3-region=x,fromBackup.timeline=3,fromBackup.to=yesterday 9:30";

fn helm(arguments: &[&str]) -> Result<String, String> {
    helm_without_secret(&[arguments, &["--set", "passwords.existingSecret=demo"]].concat())
}

fn helm_without_secret(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("helm");
    command.args(arguments).arg("deploy/helm").current_dir(env!("CARGO_MANIFEST_DIR")).env("KUBECONFIG", "/dev/null");
    let output = command.args(["--kube-version", "1.34.0", "--namespace", "default"]).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stdout) + &text(&output.stderr)) }
}

fn render(options: &[&str]) -> Vec<Value> {
    objects(&helm(&[&["template", "demo"], options].concat()).unwrap_or_else(|error| panic!("{error}")))
}

fn objects(text: &str) -> Vec<Value> {
    text.split("\n---\n").map(|document| yaml::load(document, "chart").unwrap()).filter(Value::is_object).collect()
}

fn of_kind<'a>(all: &'a [Value], kind: &str) -> &'a Value {
    let runs_before = |it: &Value| it["metadata"]["annotations"]["argocd.argoproj.io/hook"] == "PreSync";
    all.iter()
        .filter(|object| object["kind"] == kind)
        .min_by_key(|object| runs_before(object))
        .unwrap_or_else(|| panic!("no {kind}"))
}

#[apply(system_test)]
#[needs(Helm)]
fn every_variant_fits_the_api_and_the_agent() {
    for options in [
        ["--set", "members=3"],
        ["--set", EVERYTHING],
        ["--set", "endpointSlice=false,rollout=kubernetes"],
        ["--set", "tls.generate=true,application.database=shop"],
        ["--set", "store=endpoints,endpointSlice=false,networkPolicy.enabled=false"],
        ["--values", "deploy/helm/examples/pgbackrest.yaml"],
    ] {
        helm(&[&["lint", "--strict"], &options[..]].concat()).unwrap_or_else(|error| panic!("{error}"));
        let all = render(&options);
        for object in all.iter().filter(|object| object["apiVersion"] != "monitoring.coreos.com/v1") {
            fits_its_kind(&format!("{options:?}: {}", object["kind"]), object);
        }
        agent_settings(of_kind(&all, "ConfigMap"), of_kind(&all, "StatefulSet"));
    }
}

#[apply(system_test)]
#[needs(Helm)]
fn the_defaults_are_secure() {
    let all = render(&[]);
    let settings = agent_settings(of_kind(&all, "ConfigMap"), of_kind(&all, "StatefulSet"));
    assert!(settings.restapi.authentication.is_some() && settings.global.failsafe_mode);
    assert_eq!(settings.global.synchronous_mode, SynchronousMode::Quorum);
    assert!(patroni::dcs::kubernetes::KubernetesSettings::of(&settings.store).endpoint_slice);
    let primary = all.iter().find(|object| object["kind"] == "Service" && object["metadata"]["name"] == "demo");
    assert_eq!(primary.unwrap()["spec"]["selector"], Value::Null);
    for kind in ["StatefulSet", "Job", "Deployment"] {
        let pod = &of_kind(&all, kind)["spec"]["template"]["spec"];
        let restricted = json!({
            "enableServiceLinks": false,
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{"securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}],
        });
        assert_eq!(lost("", &restricted, pod), [""; 0], "{kind}");
    }
    let members = json!({
        "from": [{"podSelector": {"matchLabels": {"application": "patroni", "cluster-name": "demo"}}}],
        "ports": [{"port": 5432}, {"port": 8008}],
    });
    let clients = json!({"from": [{"podSelector": {}}], "ports": [{"port": 5432}]});
    let proxies =
        json!({"from": [{"podSelector": {"matchLabels": {"demo-connect": "true"}}}], "ports": [{"port": 8008}]});
    assert_eq!(of_kind(&all, "NetworkPolicy")["spec"]["ingress"], json!([members, clients, proxies]));
    let closed = render(&["--set-json", "networkPolicy.clients=[]"]);
    assert_eq!(of_kind(&closed, "NetworkPolicy")["spec"]["ingress"], json!([members]));
}

/// A render cannot see whether the cluster exists. `make test-kubernetes` has the default of a new release.
#[apply(system_test)]
#[needs(Helm)]
fn a_render_generates_a_certificate_only_on_request() {
    for (values, scheme, has_job) in [
        ("members=3", "http:", false),
        ("tls.generate=false", "http:", false),
        ("tls.generate=true", "https:", true),
        ("tls.generate=true,tls.existingSecret=own", "https:", false),
    ] {
        let all = render(&["--set", values]);
        let settings = agent_settings(of_kind(&all, "ConfigMap"), of_kind(&all, "StatefulSet"));
        assert!(settings.restapi.api_url().starts_with(scheme), "{values}");
        assert_eq!(all.iter().any(|it| it["metadata"]["name"] == "demo-certificate"), has_job, "{values}");
        assert!(all.iter().all(|it| it["kind"] != "Secret" && !it["spec"].to_string().contains("ca.key")), "{values}");
    }
}

#[apply(system_test)]
#[needs(Helm)]
fn the_checks_of_the_repository_can_be_overruled() {
    let bootstrap = |values: &str| {
        let all = render(&["--values", "deploy/helm/examples/pgbackrest.yaml", "--set", values]);
        agent_settings(of_kind(&all, "ConfigMap"), of_kind(&all, "StatefulSet"));
        comparable(of_kind(&all, "ConfigMap").clone())["data"]["patroni.yml"]["bootstrap"].clone()
    };
    assert_eq!(bootstrap("members=3")["check_repository"], Value::Null);
    assert_eq!(bootstrap("backup.checkRepository=null")["check_repository"], Value::Null);
    assert_eq!(bootstrap("backup.checkRepository=false")["check_repository"], false);
    let forced = bootstrap("fromBackup.continue=true,fromBackup.force=true");
    assert_eq!(forced["from_backup"], json!({"continue": true, "force": true}));
}

#[apply(system_test)]
#[needs(Helm)]
fn strict_mode_is_the_default_from_three_members_on() {
    for (values, expected) in [
        ("members=3", (true, true)),
        ("members=2", (false, false)),
        ("members=2,synchronous.strict=true", (true, true)),
        ("synchronous.strict=false", (false, false)),
        ("synchronous.mode=off", (false, false)),
        ("dynamicConfiguration.synchronous_mode_strict_placeholder=false", (true, false)),
        ("dynamicConfiguration.synchronous_cross_site=remote_only", (false, true)),
    ] {
        let all = render(&["--set", values]);
        let global = &agent_settings(of_kind(&all, "ConfigMap"), of_kind(&all, "StatefulSet")).global;
        assert_eq!((global.synchronous_mode_strict, global.strict_placeholder), expected, "{values}");
    }
}

#[apply(system_test)]
#[needs(Helm)]
fn options_reach_the_agent_and_prometheus() {
    let all = render(&["--set", EVERYTHING]);
    let settings = agent_settings(of_kind(&all, "ConfigMap"), of_kind(&all, "StatefulSet"));
    let global = &settings.global;
    assert_eq!((global.synchronous_mode, global.synchronous_mode_strict), (SynchronousMode::On, true));
    assert_eq!(global.synchronous_node_count, 2);
    assert!(settings.restapi.api_url().starts_with("https://") && settings.reload_certificates);
    let origin = patroni::config::backup::Origin::of(settings.bootstrap.as_ref()).unwrap().unwrap();
    assert_eq!((origin.source.unwrap().place(), origin.timeline), ("s3://b/prod (stanza db)".to_owned(), Some(3)));
    assert_eq!(of_kind(&all, "NetworkPolicy")["spec"]["ingress"][2]["ports"][1]["port"], 9187);
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/prometheus/patroni.rules.yml");
    let rules = yaml::load(&std::fs::read_to_string(rules).unwrap(), "rules").unwrap();
    assert_eq!(of_kind(&all, "PrometheusRule")["spec"], rules, "copy the rules to deploy/helm/files");
    assert_eq!(of_kind(&all, "PodMonitor")["spec"]["podMetricsEndpoints"][0]["scheme"], "https");
}

#[apply(system_test)]
#[needs(Helm)]
fn backup_values_reach_the_agent() {
    let settings = |all: &[Value]| agent_settings(of_kind(all, "ConfigMap"), of_kind(all, "StatefulSet"));
    let example = ["--values", "deploy/helm/examples/pgbackrest.yaml"];
    let all = render(&example);
    let backup = settings(&all).backup.clone();
    let section = json!({"repo": "s3://db-backup/prod", "at": "02:30", "verify_every": "7d", "retention": "30d",
        "options": {"repo1-s3-endpoint": "s3.example.com", "repo1-s3-region": "eu-central-1"}});
    assert_eq!(backup.policy, Some(Policy::parse(section.as_object().unwrap(), "demo")));
    let mounts = of_kind(&all, "StatefulSet").pointer("/spec/template/spec/containers/0/volumeMounts").unwrap();
    for (path, volume) in [(backup.dir, "data"), (backup.secrets_file.unwrap(), "backup-secrets")] {
        let mount = mounts.as_array().unwrap().iter().find(|it| path.starts_with(it["mountPath"].as_str().unwrap()));
        assert_eq!(mount.unwrap()["name"], volume);
    }
    let changed = render(&[example, ["--set", "backup.schedule.fullEvery=2h,backup.encrypt=false"]].concat());
    assert_eq!(of_kind(&all, "StatefulSet"), of_kind(&changed, "StatefulSet"));
    let policy = settings(&changed).backup.policy.clone().unwrap();
    assert_eq!((policy.full_every.as_secs(), policy.encrypt), (7200, false));
    assert_eq!(settings(&render(&["--set", "backup=null"])).backup.policy, None);
}

#[apply(system_test)]
#[needs(Helm)]
fn a_changed_parameter_restarts_no_pod() {
    let (before, after) = (render(&[]), render(&["--set", "postgresql.parameters.work_mem=8MB"]));
    assert_eq!(of_kind(&before, "StatefulSet"), of_kind(&after, "StatefulSet"));
    assert!(of_kind(&after, "Job").to_string().contains(r#"\"work_mem\":\"8MB\""#));
    let with_rule = render(&["--set", "postgresql.pgHba={host app app all reject}"]);
    assert_ne!(of_kind(&before, "StatefulSet"), of_kind(&with_rule, "StatefulSet"));
}

#[apply(system_test)]
#[needs(Helm)]
fn mistakes_are_refused_by_key() {
    for (value, named) in [
        ("replicas=3", "replicas"),
        ("members=0", "members"),
        ("storage.size=10GB", "size"),
        ("resources.limits.memory=512m", "memory"),
        ("synchronous.mode=always", "mode"),
        ("synchronous.stric=true", "stric"),
        ("tls.secret=tls", "secret"),
        ("postgresql.parameters.port=5433", "port"),
        ("dynamicConfiguration.synchronous_mode=false", "synchronous_mode"),
        ("networkPolicy.clients[0].podSelector.app=a", "app"),
        ("synchronous.strict=true,members=1", "set members to 2 or more"),
        ("dynamicConfiguration.ttl=10", "short_leases"),
        ("monitoring.podMonitor=true", "networkPolicy.restApi"),
        ("tls.generate=true,dynamicConfiguration.standby_cluster.host=db", "cannot verify its source"),
        ("backup.repo=s3://key:secret@bucket", "repo"),
        ("backup.retention=14", "retention"),
        ("fromBackup.continue=true", "needs backup.repo"),
        ("fromBackup.continue=true,fromBackup.to=yesterday,backup.repo=/a,backup.encrypt=false", "excludes the other"),
        ("fromBackup.to=yesterday", "needs repo and stanza"),
        ("fromBackup.repo=/a/,fromBackup.stanza=demo,backup.repo=/a,backup.encrypt=false", "stanza of its source"),
        ("fromBackup.repo=/a,fromBackup.stanza=db,fromBackup.options.repo1-s3-key=a", "is a secret"),
        ("application.database=shop,application.owner=replicator", "owner"),
        ("application.database=a;b", "database"),
        ("sidecars[0].name=patroni,sidecars[0].image=a", "name"),
        ("backup.repo=/a", "needs a passphrase"),
        ("backup.repo=/a,backup.encrypt=false,backup.options.repo1-s3-key=a", "is a secret"),
        ("backup.repo=/a,backup.encrypt=false,postgresql.parameters.archive_command=cp", "remove archive_command"),
    ] {
        let error = helm(&["template", "demo", "--set", value]).expect_err(value);
        let reason = error.split_once("Error").map_or("", |(_, reason)| reason);
        assert!(reason.contains(named), "{value}: {error}");
    }
}

#[apply(system_test)]
#[needs(Helm)]
fn a_render_without_a_cluster_leaves_the_passwords_to_a_job() {
    let text = helm_without_secret(&["template", "demo"]).unwrap();
    assert_eq!(text, helm_without_secret(&["template", "demo"]).unwrap());
    let mut all = objects(&text);
    assert!(all.iter().all(|object| object["kind"] != "Secret"));
    all.retain(|object| object["metadata"]["name"] == "demo-passwords");
    all.iter().for_each(|object| fits_its_kind("the hook", object));
    let command = of_kind(&all, "Job").pointer("/spec/template/spec/containers/0/command").unwrap();
    assert_eq!(*command, json!(["patroni", "rollout", "--passwords", "default", "demo"]));
    assert!(!helm(&["template", "demo"]).unwrap().contains("demo-passwords"));
}

#[apply(system_test)]
#[needs(Helm)]
fn only_a_new_cluster_gets_a_short_lease_and_a_limit_for_slots() {
    for (values, ttl, limit) in [
        ("members=3", json!(10), "2560MB"),
        ("failsafeMode=false,storage.size=1.5Ti", Value::Null, "393216MB"),
        ("dynamicConfiguration.loop_wait=5,storage.size=500M", Value::Null, "119MB"),
        ("postgresql.parameters.max_slot_wal_keep_size=1GB", json!(10), "1GB"),
    ] {
        let file = comparable(of_kind(&render(&["--set", values]), "ConfigMap").clone());
        let dcs = &file["data"]["patroni.yml"]["bootstrap"]["dcs"];
        assert_eq!(dcs["ttl"], ttl, "{values}");
        assert_eq!(dcs["postgresql"]["parameters"]["max_slot_wal_keep_size"], limit);
        assert_eq!(dcs["durable_subscriptions"], true);
    }
    let job = of_kind(&render(&[]), "Job").to_string();
    assert!(!job.contains("short_leases") && !job.contains("max_slot_wal_keep_size"), "{job}");
    assert!(!job.contains("durable_subscriptions") && !job.contains("strict_failover"), "{job}");
}

#[apply(system_test)]
#[needs(Helm)]
fn a_new_cluster_has_the_settings_that_harden_would_give_it() {
    use patroni::cluster::defaults::{Protection, stored, ttl_on};
    let file = comparable(of_kind(&render(&[]), "ConfigMap").clone());
    let dcs = file["data"]["patroni.yml"]["bootstrap"]["dcs"].as_object().unwrap();
    for (key, value) in
        Protection::all().filter(|it| !it.is_optional()).flat_map(|it| it.settings(ttl_on("kubernetes")))
    {
        assert_eq!(stored(dcs, &key), &value, "{key}");
    }
}

#[apply(system_test)]
#[needs(Helm)]
fn services_keep_the_state_or_need_no_special_rights() {
    let service = |all: &[Value], name: &str| {
        all.iter().find(|it| it["kind"] == "Service" && it["metadata"]["name"] == name).unwrap().clone()
    };
    let all = render(&["--set", "store=endpoints"]);
    for name in ["demo", "demo-config", "demo-sync", "demo-failover"] {
        assert_eq!(service(&all, name)["metadata"]["annotations"]["helm.sh/resource-policy"], "keep", "{name}");
    }
    let all = render(&["--set", "endpointSlice=false"]);
    assert_eq!(service(&all, "demo")["spec"]["selector"]["role"], "primary");
    assert!(!all.iter().any(|it| it["rules"].to_string().contains("endpoint")));
}

#[apply(system_test)]
#[needs(Helm)]
fn no_role_can_read_change_or_delete_an_object_of_another_name() {
    for values in ["store=configmaps", "store=endpoints", "tls.existingSecret=,tls.generate=true"] {
        let all = objects(&helm_without_secret(&["template", "demo", "--set", EVERYTHING, "--set", values]).unwrap());
        for rule in all.iter().filter(|it| it["kind"] == "Role").flat_map(|role| role["rules"].as_array().unwrap()) {
            let is_open = |verb: &Value| ["list", "watch", "create"].contains(&verb.as_str().unwrap());
            let needs_names =
                !rule["verbs"].as_array().unwrap().iter().all(is_open) || rule["resources"][0] == "pods/eviction";
            let names = rule["resourceNames"].as_array().filter(|names| !names.is_empty());
            assert_eq!(names.is_some(), needs_names, "{rule}");
            assert!(names.into_iter().flatten().all(|name| name.as_str().unwrap().contains("demo")), "{rule}");
        }
    }
}

/// A link would break a copy of the chart.
#[apply(system_test)]
fn the_chart_has_no_symbolic_links() {
    let chart = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/helm");
    let found = Command::new("find").arg(chart).args(["-type", "l"]).output().unwrap();
    assert!(found.status.success() && found.stdout.is_empty(), "{found:?}");
}

/// Makes an object comparable: parses the agent's configuration, and keys the variables by name.
fn comparable(mut object: Value) -> Value {
    if let Some(file) = object.pointer_mut("/data/patroni.yml") {
        *file = yaml::load(file.as_str().unwrap(), "patroni.yml").unwrap();
    }
    if let Some(list) = object.pointer_mut("/spec/template/spec/containers/0/env") {
        let named = |entry: &Value| (entry["name"].as_str().unwrap().to_owned(), entry.clone());
        *list = Value::Object(list.as_array().unwrap().iter().map(named).collect());
    }
    // Kustomize gives the objects of the Citus variant other names, so the plain roles cannot be limited by name.
    if let Some(rules) = object.get_mut("rules") {
        let each = |rule: &Value, key: &str| rule[key].as_array().unwrap().clone();
        let rights = rules.as_array().unwrap().iter().flat_map(|rule| {
            each(rule, "verbs")
                .into_iter()
                .map(|verb| (format!("{verb} {} {}", rule["apiGroups"], rule["resources"]), json!(true)))
        });
        *rules = Value::Object(rights.collect());
    }
    object
}

/// The plain manifests have the chart's defaults, except for the store, which cannot change in an existing cluster.
#[apply(system_test)]
#[needs(Helm)]
fn the_plain_manifests_match_the_chart() {
    let may_differ = [
        // Set by kustomization.yaml.
        "/metadata/namespace:",
        "/containers/0/image",
        // Only the chart has these.
        "/template/metadata/annotations/checksum",
        "/dcs/set_by_helm/",
        "/annotations/helm.sh/resource-policy",
        // The plain manifests have no hooks or annotations that keep services, so their rollout pod creates them.
        r#"chart /"Service" "demo-config"/"#,
        r#"chart /"Service" "demo-sync"/"#,
        r#"chart /"Service" "demo-failover"/"#,
        r#"plain /"Role" "demo-rollout"/rules/"create" [""] ["services"]"#,
        r#"/command/3: "--state-services""#,
        // Defaults that the chart spells out.
        "/httpGet/scheme: \"HTTP\"",
        "/dcs/synchronous_node_count: 1",
        "/spec/type: \"ClusterIP\"",
    ];
    let values = "store=endpoints,endpointSlice=false";
    let by_name = |objects: Vec<Value>| -> Value {
        let shared = objects
            .into_iter()
            .filter(|o| o["kind"] != "Kustomization" && o["metadata"]["annotations"]["helm.sh/hook"].is_null());
        Value::Object(shared.map(|o| (format!("{} {}", o["kind"], o["metadata"]["name"]), comparable(o))).collect())
    };
    let chart = by_name(render(&["--set", values]));
    let plain = by_name(manifests().into_iter().map(|(_, object)| object).collect());
    let mut differences = [lost("plain ", &plain, &chart), lost("chart ", &chart, &plain)].concat();
    differences.retain(|path| !may_differ.iter().any(|allowed| path.contains(allowed)));
    assert_eq!(differences, [""; 0]);
}
