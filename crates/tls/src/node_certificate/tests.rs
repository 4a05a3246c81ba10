use std::{fs, os::unix::fs::symlink, path::Path};

use fanfare_environment::ManualClock;
use fanfare_testkit::{CertificateAuthority, PemCertificate, eventually};
use tempfile::TempDir;
use tokio_util::task::TaskTracker;

use super::*;

fn at(text: &str) -> Environment {
    let time: Timestamp = text.parse().unwrap();
    let clock = ManualClock::at(time.as_millisecond().try_into().unwrap());
    Environment::system().with_clock(Arc::new(clock))
}

fn write(dir: &Path, pem: &PemCertificate) {
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("tls.crt"), &pem.certificate).unwrap();
    fs::write(dir.join("tls.key"), &pem.private_key).unwrap();
}

fn files(dir: &Path) -> CertificateFiles {
    let (certificate, private_key) = (dir.join("tls.crt"), dir.join("tls.key"));
    CertificateFiles { section: "listen.tls", certificate, private_key }
}

fn serial(certificate: &NodeCertificate) -> Vec<u8> {
    certificate.in_use.read().certified.cert[0].to_vec()
}

#[test]
fn error_names_the_setting_the_file_and_the_problem() {
    let (dir, ca) = (TempDir::new().unwrap(), CertificateAuthority::new());
    let (good, other) = (ca.sign_until("a", 2030), ca.sign("a"));
    let none = String::new;
    let mismatched = PemCertificate { private_key: other.private_key, ..good.clone() };
    let cases = [
        (&good, "2026-01-01T00:00:00Z", None),
        (&mismatched, "2026-01-01T00:00:00Z", Some(("private_key", "does not match the certificate"))),
        (&good, "2030-01-01T00:00:01Z", Some(("certificate", "expired at 2030-01-01T00:00:00Z"))),
        (&good, "2019-12-31T23:59:59Z", Some(("certificate", "not valid before 2020-01-01T00:00:00Z"))),
        (
            &PemCertificate { certificate: none(), ..good.clone() },
            "2026-01-01T00:00:00Z",
            Some(("certificate", "no PEM certificate")),
        ),
        (
            &PemCertificate { private_key: none(), ..good.clone() },
            "2026-01-01T00:00:00Z",
            Some(("private_key", "no PEM private key")),
        ),
    ];
    for (pem, now, rejection) in cases {
        write(dir.path(), pem);
        let loaded = NodeCertificate::load(files(dir.path()), at(now)).map_err(|error| error.to_string());
        let Some((setting, fault)) = rejection else {
            loaded.unwrap();
            continue;
        };
        let file = if setting == "certificate" { "tls.crt" } else { "tls.key" };
        let path = dir.path().join(file);
        let text = loaded.unwrap_err();
        assert!(text.starts_with(&format!("listen.tls.{setting} = {}: ", path.display())), "{text}");
        assert!(text.contains(fault), "{text}");
    }
    fs::remove_file(dir.path().join("tls.key")).unwrap();
    let error = NodeCertificate::load(files(dir.path()), at("2026-01-01T00:00:00Z")).unwrap_err();
    assert!(error.to_string().contains("tls.key: the file cannot be read: No such file"), "{error}");
}

#[tokio::test]
async fn swapped_directory_is_reloaded_and_an_invalid_pair_is_rejected() {
    let (dir, ca) = (TempDir::new().unwrap(), CertificateAuthority::new());
    let [first, second] = ["1", "2"].map(|name| dir.path().join(name));
    write(&first, &ca.sign("a"));
    write(&second, &ca.sign("a"));
    // Mimic a Kubernetes secret mount, where the files are behind a symlink that is swapped on update.
    let current = dir.path().join("current");
    symlink(&first, &current).unwrap();
    let certificate = Arc::new(NodeCertificate::load(files(&current), Environment::system()).unwrap());
    let before = serial(&certificate);
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    tasks.spawn(certificate.clone().keep_current(stop.clone()));

    let staged = dir.path().join("staged");
    symlink(&second, &staged).unwrap();
    fs::rename(&staged, &current).unwrap();
    certificate.reload();
    let used = async || {
        anyhow::ensure!(serial(&certificate) != before, "the old certificate is still in use");
        Ok(())
    };
    eventually("the new certificate is used", Duration::from_secs(60), used).await.unwrap();
    stop.cancel();
    tasks.close();
    tasks.wait().await;

    let in_use = serial(&certificate);
    fs::write(second.join("tls.key"), ca.sign("a").private_key).unwrap();
    let rejection = certificate.replace(certificate.files.read()).unwrap_err();
    assert!(rejection.to_string().contains("does not match the certificate"), "{rejection}");
    fs::remove_file(&current).unwrap();
    certificate.replace(certificate.files.read()).unwrap_err();
    assert_eq!(serial(&certificate), in_use, "the previous certificate must stay in use");
}

#[test]
fn invalid_pair_is_logged_once_and_not_during_rotation() {
    let dir = TempDir::new().unwrap();
    let missing = || files(dir.path()).read().map(|_| true);
    let logged = |notice: Option<Notice>| matches!(notice, Some(Notice::Rejected(_)));
    let mut renewal = Renewal::default();
    assert!(
        !logged(renewal.settle(missing(), Trigger::Regular)),
        "the second file may not have been replaced yet"
    );
    assert!(matches!(renewal.settle(Ok(true), Trigger::Regular), Some(Notice::Replaced)));
    let mut checks = (0..5).map(|_| logged(renewal.settle(missing(), Trigger::Regular)));
    assert!(checks.by_ref().eq([false, true, false, false, false]));
    drop(checks);
    assert!(logged(renewal.settle(missing(), Trigger::Requested)), "a requested reload is always logged");
    assert!(!logged(renewal.settle(missing(), Trigger::Regular)));
    assert!(renewal.settle(Ok(false), Trigger::Regular).is_none());
    assert!(matches!(renewal.settle(Ok(false), Trigger::Requested), Some(Notice::Unchanged)));
}

#[test]
fn expiry_warning_is_logged_once_per_day() {
    let time = |text: &str| text.parse::<Timestamp>().unwrap();
    let year = Validity { start: time("2026-01-01T00:00:00Z"), end: time("2027-01-01T00:00:00Z") };
    let mut renewal = Renewal::default();
    let mut lines = Vec::new();
    for hour in 0..366 * 24 {
        let now = year.start + jiff::SignedDuration::from_hours(hour);
        match renewal.remind(year, now) {
            Some(Notice::Expiring { days_left }) => lines.push(('w', days_left)),
            Some(Notice::Urgent { days_left }) => lines.push(('e', days_left)),
            _ => {}
        }
    }
    let expected = (0..=30).rev().map(|days| (if days > 7 { 'w' } else { 'e' }, days));
    assert_eq!(lines, expected.collect::<Vec<_>>());

    let day = Validity { start: time("2026-01-01T00:00:00Z"), end: time("2026-01-02T00:00:00Z") };
    assert!(Renewal::default().remind(day, time("2026-01-01T17:00:00Z")).is_none(), "it is short-lived");
    assert!(Renewal::default().remind(day, time("2026-01-01T19:00:00Z")).is_some());
}
