//! Runs `real_input/account.py`, which tests with real payloads, schemas and third-party signature verifiers.
//!
//! The test installs a Python environment and two npm packages in the build directory, and fails if it cannot.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};
use fanfare_tests::node::binary;

fn run(command: &mut Command) -> anyhow::Result<()> {
    let status = command.status().with_context(|| format!("start {command:?}"))?;
    ensure!(status.success(), "{command:?} exited with {status}");
    Ok(())
}

/// Creates a Python environment from `requirements.txt` if necessary, and returns its interpreter.
fn python(suite: &Path, tools: &Path) -> anyhow::Result<PathBuf> {
    let (environment, wanted) = (tools.join("python"), suite.join("requirements.txt"));
    let (python, installed) = (environment.join("bin/python"), environment.join("requirements.txt"));
    if std::fs::read(&installed).ok() != Some(std::fs::read(&wanted)?) {
        run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&environment))?;
        run(Command::new(&python).args(["-m", "pip", "install", "--quiet", "-r"]).arg(&wanted))?;
        std::fs::copy(&wanted, &installed)?;
    }
    Ok(python)
}

/// Installs the packages in `package.json` if necessary, and returns the `node_modules` directory.
fn node_modules(suite: &Path, tools: &Path) -> anyhow::Result<PathBuf> {
    let folder = tools.join("npm");
    let (wanted, installed) = (suite.join("package.json"), folder.join("package.json"));
    if std::fs::read(&installed).ok() != Some(std::fs::read(&wanted)?)
        || !folder.join("node_modules").exists()
    {
        std::fs::create_dir_all(&folder)?;
        std::fs::copy(&wanted, &installed)?;
        run(Command::new("npm")
            .args(["install", "--silent", "--no-audit", "--no-fund"])
            .current_dir(&folder))?;
    }
    Ok(folder.join("node_modules"))
}

#[test]
fn every_real_payload_is_accounted_for_across_a_kill() -> anyhow::Result<()> {
    let project = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("tests/ has no parent directory")?;
    let suite = project.join("tests/e2e/real_input");
    let binary = binary()?;
    let tools = Path::new(env!("CARGO_TARGET_TMPDIR")).join("real-input");
    let work = tempfile::tempdir()?;
    run(Command::new(python(&suite, &tools)?)
        .arg(suite.join("account.py"))
        .arg(binary)
        .arg(project.join("proto"))
        .arg(node_modules(&suite, &tools)?)
        .arg(work.path()))
}
