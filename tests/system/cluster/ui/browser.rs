//! Headless Chromium, driven over its DevTools pipe. It can resolve no host but 127.0.0.1.

use crate::common::process::deadline;
use base64::Engine as _;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Chromium reads commands from descriptor 3 and responds on 4. Its sandbox does not start as root.
const START: &str = "exec chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --no-first-run \
    --disable-background-networking --disable-component-update --disable-sync --disable-extensions --no-pings \
    --disable-breakpad --no-proxy-server '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' \
    --password-store=basic --hide-scrollbars --remote-debugging-pipe --user-data-dir=\"$0\" about:blank \
    3<&0 4>&1 </dev/null >/dev/null 2>&1";

pub struct Browser {
    process: Child,
    messages: Receiver<Value>,
    session: Option<Value>,
    last_id: u64,
    /// Exceptions, and violations of the page's policy.
    pub errors: Vec<String>,
    _profile: tempfile::TempDir,
}

impl Browser {
    pub fn start() -> Self {
        let profile = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", START]).arg(profile.path()).process_group(0);
        command.envs(["XDG_CONFIG_HOME", "TMPDIR"].map(|name| (name, profile.path())));
        command.envs(["DBUS_SESSION_BUS_ADDRESS", "DBUS_SYSTEM_BUS_ADDRESS"].map(|name| (name, "disabled:")));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, messages) = channel();
        std::thread::spawn(move || {
            output.split(0).map_while(|text| serde_json::from_slice(&text.ok()?).ok()).try_for_each(|m| sender.send(m))
        });
        let mut browser = Self { process, messages, session: None, last_id: 0, errors: Vec::new(), _profile: profile };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let attached = browser.call("Target.attachToTarget", json!({"targetId": target["targetId"], "flatten": true}));
        browser.session = Some(attached["sessionId"].clone());
        browser.call("Runtime.enable", json!({}));
        browser.call("Log.enable", json!({}));
        browser.screen(1280, "light");
        browser
    }

    /// The result of a command; null if it failed, as it does during a navigation.
    pub fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut command = json!({"id": self.last_id, "method": method, "params": params});
        if let Some(session) = &self.session {
            command["sessionId"] = session.clone();
        }
        self.process.stdin.as_mut().unwrap().write_all(format!("{command}\0").as_bytes()).unwrap();
        let end = deadline(60);
        loop {
            let message = self.messages.recv_timeout(end.saturating_duration_since(Instant::now())).expect(method);
            if message["id"] == self.last_id {
                return message["result"].clone();
            }
            if message["method"] == "Runtime.exceptionThrown" || message["params"]["entry"]["source"] == "security" {
                self.errors.push(message["params"].to_string());
            }
        }
    }

    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({"url": "about:blank"}));
        self.call("Page.navigate", json!({"url": url}));
    }

    pub fn eval(&mut self, expression: &str) -> Value {
        let params = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        self.call("Runtime.evaluate", params)["result"]["value"].take()
    }

    #[track_caller]
    pub fn wait(&mut self, condition: &str) {
        let end = deadline(40);
        while self.eval(condition) != true {
            if Instant::now() > end || !self.errors.is_empty() {
                panic!("not so: {condition}\n{}\n{:?}", self.eval("document.body.innerText"), self.errors);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits until an element of this selector shows the text.
    #[track_caller]
    pub fn see(&mut self, selector: &str, text: &str) {
        self.wait(&format!("{}.some(e => e.innerText.includes({}))", all(selector), json!(text)));
    }

    pub fn count(&mut self, selector: &str) -> Value {
        self.eval(&format!("{}.length", all(selector)))
    }

    #[track_caller]
    fn focus(&mut self, selector: &str) {
        self.wait(&format!("{}.some(e => (e.focus(), document.activeElement === e))", all(selector)));
    }

    /// Activates an element by keyboard.
    #[track_caller]
    pub fn press(&mut self, selector: &str) {
        self.focus(selector);
        for kind in ["keyDown", "keyUp"] {
            self.call(
                "Input.dispatchKeyEvent",
                json!({"type": kind, "key": "Enter", "text": "\r", "windowsVirtualKeyCode": 13}),
            );
        }
    }

    #[track_caller]
    pub fn fill(&mut self, selector: &str, text: &str) {
        self.focus(selector);
        self.eval("document.activeElement.select()");
        self.call("Input.insertText", json!({"text": text}));
    }

    pub fn screen(&mut self, width: u32, scheme: &str) {
        let metrics = json!({"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", metrics);
        self.call(
            "Emulation.setEmulatedMedia",
            json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]}),
        );
    }

    /// Checks that the page fits a phone and a desktop. Saves pictures in `PATRONI_TEST_SCREENSHOTS`, if that is set.
    #[track_caller]
    pub fn check_layout(&mut self, name: &str, scheme: &str) {
        for (width, size) in [(390, "narrow"), (1280, "wide")] {
            self.screen(width, scheme);
            self.wait(&format!("document.documentElement.scrollWidth === {width}"));
            let Ok(directory) = std::env::var("PATRONI_TEST_SCREENSHOTS") else { continue };
            let height = self.eval("scrollTo(0, 0), Math.min(1500, document.body.scrollHeight)");
            let clip = json!({"x": 0, "y": 0, "width": width, "height": height, "scale": 1});
            let params = json!({"format": "png", "clip": clip, "captureBeyondViewport": true});
            let picture = self.call("Page.captureScreenshot", params);
            let bytes = base64::engine::general_purpose::STANDARD.decode(picture["data"].as_str().unwrap()).unwrap();
            std::fs::write(format!("{directory}/{name}-{scheme}-{size}.png"), bytes).unwrap();
        }
    }
}

fn all(selector: &str) -> String {
    format!("[...document.querySelectorAll({})]", json!(selector))
}

impl Drop for Browser {
    fn drop(&mut self) {
        use rustix::process::{Pid, Signal, kill_process_group};
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
    }
}
