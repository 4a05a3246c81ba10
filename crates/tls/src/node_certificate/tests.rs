use std::{fs, os::unix::fs::symlink, path::Path};

use fanfare_environment::ManualClock;
use fanfare_testkit::{Authority, PemCertificate, eventually};
use tempfile::TempDir;
use tokio_util::task::TaskTracker;

use super::*;

fn at(text: &str) -> Environment {
    let time: Timestamp = text.parse().unwrap();
    let clock = ManualClock::at(time.as_millisecond().try_into().unwrap());
    Environment::system().with_clock(Arc::new(clock))
}

fn write(folder: &Path, pem: &PemCertificate) {
    fs::create_dir_all(folder).unwrap();
    fs::write(folder.join("tls.crt"), &pem.certificate).unwrap();
    fs::write(folder.join("tls.key"), &pem.private_key).unwrap();
}

fn files(folder: &Path) -> CertificateFiles {
    let (certificate, private_key) = (folder.join("tls.crt"), folder.join("tls.key"));
    CertificateFiles { section: "listen.tls", certificate, private_key }
}

fn serial(certificate: &NodeCertificate) -> Vec<u8> {
    certificate.in_use.read().certified.cert[0].to_vec()
}

#[test]
fn refusal_names_the_setting_the_file_and_the_fault() {
    let (folder, authority) = (TempDir::new().unwrap(), Authority::new());
    let (good, other) = (authority.sign_until("a", 2030), authority.sign("a"));
    let none = String::new;
    let mismatched = PemCertificate { private_key: other.private_key, ..good.clone() };
    let cases = [
        (&good, "2026-01-01T00:00:00Z", None),
        (&mismatched, "2026-01-01T00:00:00Z", Some(("private_key", "is not that of the certificate"))),
        (&good, "2030-01-01T00:00:01Z", Some(("certificate", "expired at 2030-01-01T00:00:00Z"))),
        (&good, "2019-12-31T23:59:59Z", Some(("certificate", "not valid before 2020-01-01T00:00:00Z"))),
        (
            &PemCertificate { certificate: none(), ..good.clone() },
            "2026-01-01T00:00:00Z",
            Some(("certificate", "no certificate in PEM")),
        ),
        (
            &PemCertificate { private_key: none(), ..good.clone() },
            "2026-01-01T00:00:00Z",
            Some(("private_key", "no private key in PEM")),
        ),
    ];
    for (pem, now, refused) in cases {
        write(folder.path(), pem);
        let loaded = NodeCertificate::load(files(folder.path()), at(now)).map_err(|error| error.to_string());
        let Some((setting, fault)) = refused else {
            loaded.unwrap();
            continue;
        };
        let file = if setting == "certificate" { "tls.crt" } else { "tls.key" };
        let path = folder.path().join(file);
        let text = loaded.unwrap_err();
        assert!(text.starts_with(&format!("listen.tls.{setting} = {}: ", path.display())), "{text}");
        assert!(text.contains(fault), "{text}");
    }
    fs::remove_file(folder.path().join("tls.key")).unwrap();
    let error = NodeCertificate::load(files(folder.path()), at("2026-01-01T00:00:00Z")).unwrap_err();
    assert!(error.to_string().contains("tls.key: the file cannot be read: No such file"), "{error}");
}

#[tokio::test]
async fn replaced_folder_is_taken_over_and_a_bad_pair_is_not() {
    let (folder, authority) = (TempDir::new().unwrap(), Authority::new());
    let [first, second] = ["1", "2"].map(|name| folder.path().join(name));
    write(&first, &authority.sign("a"));
    write(&second, &authority.sign("a"));
    // As Kubernetes mounts a secret: the files are reached by one link, which is replaced.
    let current = folder.path().join("current");
    symlink(&first, &current).unwrap();
    let certificate = Arc::new(NodeCertificate::load(files(&current), Environment::system()).unwrap());
    let before = serial(&certificate);
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    tasks.spawn(certificate.clone().keep_current(stop.clone()));

    let staged = folder.path().join("staged");
    symlink(&second, &staged).unwrap();
    fs::rename(&staged, &current).unwrap();
    certificate.reload();
    let used = async || {
        anyhow::ensure!(serial(&certificate) != before, "the old one is used");
        Ok(())
    };
    eventually("the new certificate is used", Duration::from_secs(60), used).await.unwrap();
    stop.cancel();
    tasks.close();
    tasks.wait().await;

    let in_use = serial(&certificate);
    fs::write(second.join("tls.key"), authority.sign("a").private_key).unwrap();
    let refused = certificate.replace(certificate.files.read()).unwrap_err();
    assert!(refused.to_string().contains("is not that of the certificate"), "{refused}");
    fs::remove_file(&current).unwrap();
    certificate.replace(certificate.files.read()).unwrap_err();
    assert_eq!(serial(&certificate), in_use, "the old one stays");
}

#[test]
fn bad_pair_is_told_of_once_and_not_while_it_is_being_replaced() {
    let folder = TempDir::new().unwrap();
    let missing = || files(folder.path()).read().map(|_| true);
    let told = |notice: Option<Notice>| matches!(notice, Some(Notice::Refused(_)));
    let mut renewal = Renewal::default();
    assert!(!told(renewal.settle(missing(), Occasion::Regular)), "the other file may follow");
    assert!(matches!(renewal.settle(Ok(true), Occasion::Regular), Some(Notice::Replaced)));
    let mut looks = (0..5).map(|_| told(renewal.settle(missing(), Occasion::Regular)));
    assert!(looks.by_ref().eq([false, true, false, false, false]));
    drop(looks);
    assert!(told(renewal.settle(missing(), Occasion::Requested)), "who asks is answered");
    assert!(!told(renewal.settle(missing(), Occasion::Regular)));
    assert!(renewal.settle(Ok(false), Occasion::Regular).is_none());
    assert!(matches!(renewal.settle(Ok(false), Occasion::Requested), Some(Notice::Unchanged)));
}

#[test]
fn days_left_are_told_once_a_day_near_the_end() {
    let time = |text: &str| text.parse::<Timestamp>().unwrap();
    let year = Validity { start: time("2026-01-01T00:00:00Z"), end: time("2027-01-01T00:00:00Z") };
    let mut renewal = Renewal::default();
    let mut lines = Vec::new();
    for hour in 0..366 * 24 {
        let now = year.start + jiff::SignedDuration::from_hours(hour);
        match renewal.remind(year, now) {
            Some(Notice::Ending { days_left }) => lines.push(('w', days_left)),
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
