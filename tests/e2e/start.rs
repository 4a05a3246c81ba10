//! Tests that startup errors name the problem and the remedy, and leave the data directory unchanged.

use std::process::{Command, Output};

use fanfare_tests::node::{Node, binary, bootstrap};

fn serve(arguments: &[&str]) -> anyhow::Result<Output> {
    let mut command = Command::new(binary()?);
    Ok(command.arg("serve").args(arguments).env("FANFARE_LISTEN__ADMIN", "").output()?)
}

fn assert_startup_fails(output: &Output, expected: &[&str]) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "the node should not have started");
    for words in expected {
        assert!(text.contains(words), "expected {words:?} in: {text}");
    }
}

#[tokio::test]
async fn startup_rejects_data_directory_in_use() -> anyhow::Result<()> {
    let node = Node::start(&[]).await?;
    let directory = node.directory().to_str().unwrap();
    let output = serve(&["--listen", "127.0.0.1:0", "--data-dir", directory])?;
    assert_startup_fails(&output, &["in use", directory]);
    Ok(())
}

#[tokio::test]
async fn startup_reports_port_in_use() -> anyhow::Result<()> {
    let node = Node::start(&[]).await?;
    let directory = tempfile::tempdir()?;
    bootstrap(Command::new(binary()?), directory.path(), &[])?;
    let in_use = node.address().unwrap().trim_start_matches("http://");
    let output = serve(&["--listen", in_use, "--data-dir", directory.path().to_str().unwrap()])?;
    assert_startup_fails(&output, &[in_use, "in use", "--listen"]);
    Ok(())
}

#[test]
fn startup_rejects_uninitialized_directory_without_modifying_it() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let directory = folder.path().join("data");
    let path = directory.to_str().unwrap();
    assert_startup_fails(&serve(&["--listen", "127.0.0.1:0", "--data-dir", path])?, &["fanfare init", path]);
    assert!(!directory.exists());
    std::fs::create_dir(&directory)?;
    std::fs::write(directory.join("thesis.txt"), "mine")?;
    assert_startup_fails(&serve(&["--listen", "127.0.0.1:0", "--data-dir", path])?, &["thesis.txt"]);
    assert_eq!(std::fs::read_dir(&directory)?.count(), 1);
    Ok(())
}

#[tokio::test]
async fn startup_rejects_reduced_partition_count() -> anyhow::Result<()> {
    let mut node = Node::start(&[("FANFARE_PUBLISH__PARTITIONS", "3")]).await?;
    node.kill()?;
    let output = Command::new(binary()?)
        .args(["serve", "--listen", "127.0.0.1:0", "--data-dir"])
        .arg(node.directory())
        .env("FANFARE_LISTEN__ADMIN", "")
        .env("FANFARE_PUBLISH__PARTITIONS", "1")
        .output()?;
    assert_startup_fails(&output, &["publish.partitions is 1", "the node has 3", "--config"]);
    Ok(())
}

#[test]
fn dev_exits_cleanly_when_stdout_closes() -> anyhow::Result<()> {
    let temporary = tempfile::tempdir()?;
    let output = Command::new("sh")
        .args([
            "-c",
            "{ \"$0\" dev --ephemeral --port 0 --receiver-port 0 --rate 50; echo \"rc $?\" >&2; } | head -3",
        ])
        .arg(binary()?)
        .env("TMPDIR", temporary.path())
        .env("FANFARE_CONTEXT_FILE", temporary.path().join("client/context.toml"))
        .output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("rc 0") && !text.contains("panicked"), "{text}");
    let left = std::fs::read_dir(temporary.path())?.map(|entry| entry.map(|entry| entry.file_name()));
    assert_eq!(
        left.collect::<Result<Vec<_>, _>>()?,
        ["client"],
        "the --ephemeral directory should be removed"
    );
    Ok(())
}

#[test]
fn startup_reports_configuration_typo_with_line_number() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("fanfare.toml");
    std::fs::write(&file, "[storage]\nretentoin = \"1h\"\n")?;
    let output = serve(&["--config", file.to_str().unwrap()])?;
    assert_startup_fails(&output, &["fanfare.toml:2", "did you mean `retention`?"]);
    Ok(())
}
