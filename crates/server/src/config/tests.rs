use std::{collections::BTreeSet, io::Write};

use toml::{Table, Value};

use super::{load::load, *};

const EXAMPLE: &str = include_str!("../../../../deploy/config.example.toml");

fn keys(table: &Table, prefix: &str, into: &mut BTreeSet<String>) {
    for (key, value) in table {
        match value {
            Value::Table(inner) => keys(inner, &format!("{prefix}{key}."), into),
            _ => {
                into.insert(format!("{prefix}{key}"));
            }
        }
    }
}

fn load_text(text: &str, environment: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    let environment = environment.iter().map(|(name, value)| (name.into(), value.into()));
    load(Some(file.path()), environment)
}

#[test]
fn example_config_lists_every_key_with_its_default() {
    assert_eq!(toml::from_str::<Config>(EXAMPLE).unwrap(), Config::default());
    let (mut shipped, mut known) = (BTreeSet::new(), BTreeSet::new());
    keys(&toml::from_str(EXAMPLE).unwrap(), "", &mut shipped);
    keys(&Table::try_from(Config::default()).unwrap(), "", &mut known);
    assert_eq!(shipped, known);
}

#[test]
fn every_key_in_example_config_has_a_comment() {
    let lines: Vec<&str> = EXAMPLE.lines().collect();
    for pair in lines.windows(2).filter(|pair| pair[1].contains(" = ") && !pair[1].starts_with('#')) {
        assert!(pair[0].starts_with('#'), "{} has no comment", pair[1]);
    }
}

#[test]
fn environment_overrides_file() {
    let config = load_text(
        "[storage]\nretention = \"1h\"\n",
        &[
            ("FANFARE_STORAGE__RETENTION", "8h"),
            ("FANFARE_PUBLISH__PARTITIONS", "3"),
            ("FANFARE_SINKS__KINESIS__ALLOW_NODE_CREDENTIALS", "true"),
            ("FANFARE_ADDR", "ignored"),
        ],
    )
    .unwrap();
    assert_eq!(config.storage.retention, Span::seconds(8 * 3600));
    assert_eq!(config.publish.partitions, 3);
    assert!(
        config.sinks.kinesis.allow_node_credentials && config.egress_policy().unwrap().allow_node_credentials
    );
    assert!(!Config::default().egress_policy().unwrap().allow_node_credentials);
}

#[test]
fn proxy_credentials_are_read_and_redacted() {
    let mut credentials = tempfile::NamedTempFile::new().unwrap();
    writeln!(credentials, "node:canary-file").unwrap();
    let file = credentials.path().display();
    for (url, file) in [
        ("http://node:canary-url@10.0.0.1:3128", String::new()),
        ("http://10.0.0.1:3128", format!("credentials_file = \"{file}\"\n")),
    ] {
        let text = format!("[sinks.proxy]\nurl = \"{url}\"\n{file}");
        let config = load_text(&text, &[]).unwrap();
        let policy = config.egress_policy().unwrap();
        assert!(policy.proxy.is_some());
        let shown = format!("{}{config:?}{policy:?}", toml::to_string(&config).unwrap());
        assert!(shown.contains("10.0.0.1:3128") && !shown.contains("canary"), "{shown}");
    }
    for (text, problem) in [
        ("url = \"node:canary@proxy:3128\"", "sinks.proxy.url: is not a plain HTTP proxy"),
        ("url = \"https://node:canary@proxy\"", "sinks.proxy.url: is not a plain HTTP proxy"),
        ("url = \"http://node:canary@proxy/path\"", "sinks.proxy.url: has more than"),
        (
            "url = \"http://p\"\ncredentials_file = \"/nonexistent\"",
            "credentials_file: cannot read /nonexistent: No such file",
        ),
    ] {
        let config = load_text(&format!("[sinks.proxy]\n{text}\n"), &[]).unwrap();
        let error = config.egress_policy().unwrap_err().to_string();
        assert!(error.contains(problem) && !error.contains("canary"), "{error}");
        assert!(!toml::to_string(&config).unwrap().contains("canary"));
    }
}

#[test]
fn empty_address_disables_admin_port() {
    let config = load_text("", &[("FANFARE_LISTEN__ADMIN", "")]).unwrap();
    assert_eq!(config.listen.admin, OptionalAddress(None));
    let config = load_text("[listen]\nadmin = \"0.0.0.0:9000\"\n", &[]).unwrap();
    assert_eq!(config.listen.admin, OptionalAddress(Some(([0, 0, 0, 0], 9000).into())));
}

#[test]
fn public_address_is_allowed_with_tls() {
    let public = ("FANFARE_LISTEN__GRPC", "0.0.0.0:7070");
    let config = load_text("[listen.tls]\ncertificate = \"/a.pem\"\nprivate_key = \"/k.pem\"\n", &[public]);
    assert_eq!(config.unwrap().listen.tls.files().unwrap().private_key, PathBuf::from("/k.pem"));
    assert!(Config::default().listen.tls.files().is_none());
}

#[test]
fn invalid_config_errors_name_the_key_and_the_fix() {
    for (text, environment, expected) in [
        ("[storage]\nretentoin = \"1h\"\n", None, ":2: unknown key `retentoin`: did you mean `retention`?"),
        ("[storge]\n", None, "did you mean `storage`?"),
        ("[storage]\nretention = \"1 fortnight\"\n", None, "such as 4h"),
        ("", Some(("FANFARE_STORAGE__RETENTOIN", "1h")), "did you mean `retention`?"),
        ("", Some(("FANFARE_LISTEN__GRPC", "0.0.0.0:7070")), "listen.allow_plaintext = true"),
        (
            "[listen.tls]\ncertificate = \"/a.pem\"\n",
            None,
            "listen.tls.private_key = \"\": is required when listen.tls.certificate",
        ),
        ("[listen.tls]\nprivate_key = \"/a.pem\"\n", None, "listen.tls.certificate = \"\": is required when"),
        ("", Some(("FANFARE_LISTEN__ADMIN", "localhost:7072")), "such as 127.0.0.1:7072, or \"\" to disable"),
        ("[sandbox]\nworkers = 1\n", None, "sandbox.workers = 1: must be at least 2"),
        ("[publish]\npartitions = 0\n", None, "publish.partitions = 0"),
        ("[listen]\nconnections_max = 100000\n", None, "80KiB times listen.connections_max"),
        ("[listen]\nconnections_max = 0\n", None, "listen.connections_max = 0: must be at least 1"),
        (
            "[listen]\npublic_url = \"example.com\"\n",
            None,
            "listen.public_url = \"example.com\": must be empty or a URL",
        ),
        ("[listen]\nrequests_max = 0\n", None, "listen.requests_max = 0: must be at least 1"),
        ("[listen]\nidle_timeout = \"10ms\"\n", None, "listen.idle_timeout = 10ms: must be at least 1s"),
        ("[delivery]\nsink_concurrency = 0\n", None, "delivery.sink_concurrency = 0"),
        ("[listen]\narriving_bytes_max = \"4MiB\"\n", None, "twice limits.request_bytes_max"),
        ("[limits]\nevent_bytes_max = \"8MiB\"\n", None, "limits.request_bytes_max"),
        ("[limits.changes]\nburst = 0\n", None, "limits.changes.burst = 0: must be at least 1"),
        ("[limits]\nretained_percent = 0\n", None, "must be between 1 and 100"),
        ("[limits]\ndead_letter_bytes_max = \"5GiB\"\n", None, "storage.dead_letter_retention_bytes"),
        ("[limits]\ndead_letter_bytes_max = \"80MiB\"\n", None, "storage.segment_bytes plus 32MiB"),
        ("[delivery]\nwindow_events = 5000\n", None, "must be between 1 and 4096"),
        ("[sinks]\naccount_memory_bytes = \"1MiB\"\n", None, "eight times limits.event_bytes_max"),
        ("[sinks]\nmemory_bytes = \"16MiB\"\n", None, "at least sinks.account_memory_bytes"),
        ("[delivery]\nparked_keys_max = 65537\n", None, "must not exceed 65536"),
        ("[delivery]\nretry_factor = 0.5\n", None, "delivery.retry_factor"),
    ] {
        let error = load_text(text, environment.as_slice()).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}{environment:?} returned: {error}");
    }
    let error = load(Some(std::path::Path::new("/nonexistent.toml")), std::iter::empty()).unwrap_err();
    assert!(error.to_string().contains("/nonexistent.toml"));
}

#[test]
fn only_our_own_variables_must_be_utf8() {
    use std::{ffi::OsString, os::unix::ffi::OsStringExt};
    let latin1 = || OsString::from_vec(b"Gr\xfc\xdfe".to_vec());
    load(None, [("GREETING".into(), latin1()), (latin1(), latin1())].into_iter()).unwrap();
    let error = load(None, [("FANFARE_TELEMETRY__LOG".into(), latin1())].into_iter()).unwrap_err();
    assert_eq!(error.to_string(), "FANFARE_TELEMETRY__LOG: the value is not valid UTF-8");
}
