//! `fanfare context`: manages saved connections.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    context::{self, Context, ContextError, check_name},
    failure::Failure,
    output::{Names, Output, OutputRecord},
    session::GlobalOptions,
    terminal::{is_stdin_piped, print_status},
};

#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// List contexts; an asterisk marks the current one
    List,
    /// Switch to a context
    Use {
        /// Context name
        name: String,
    },
    /// Show a context
    Show(ShowContextArguments),
    /// Save the connection given by --addr, --key or --key-file, and --ca
    Add(AddContextArguments),
    /// Delete a context and its saved API key
    Remove {
        /// Context name
        name: String,
    },
}

#[derive(Args, Debug)]
pub struct ShowContextArguments {
    /// Context name [default: the current context]
    name: Option<String>,
    /// Show the full API key
    #[arg(long)]
    reveal: bool,
}

#[derive(Args, Debug)]
pub struct AddContextArguments {
    /// Context name, made of letters, digits, '.', '_' and '-'
    name: String,
    /// Read the API key from a file, to keep it out of your shell history [default: stdin, if piped]
    #[arg(long, value_name = "FILE", conflicts_with = "key")]
    key_file: Option<PathBuf>,
    /// Overwrite an existing context with the same name
    #[arg(long)]
    replace: bool,
    /// Switch to the new context
    #[arg(long)]
    select: bool,
}

/// A context, prepared for display.
#[derive(Serialize)]
struct ShownContext {
    name: String,
    selected: bool,
    addr: String,
    /// Masked unless `--reveal` is given.
    key: String,
    ca: Option<String>,
    file: String,
}

impl ShownContext {
    fn new(file: &Path, name: &str, current: Option<&str>, context: &Context) -> Self {
        let key = context.key.as_deref().map(masked).unwrap_or_default();
        let ca = context.ca.as_ref().map(|path| path.display().to_string());
        Self {
            name: name.to_owned(),
            selected: current == Some(name),
            addr: context.addr.clone(),
            key,
            ca,
            file: file.display().to_string(),
        }
    }
}

impl OutputRecord for ShownContext {
    const COLUMNS: &'static [&'static str] = &["", "NAME", "ADDRESS", "KEY"];

    fn row(&self) -> Vec<String> {
        let mark = if self.selected { "*" } else { "" };
        vec![mark.to_owned(), self.name.clone(), self.addr.clone(), self.key.clone()]
    }
}

pub(crate) fn run(command: ContextCommand, global: &GlobalOptions, output: Output) -> Result<(), Failure> {
    let path = context::default_path().ok_or_else(|| Failure::from_context(&ContextError::NoHome))?;
    match command {
        ContextCommand::List => list(&path, output),
        ContextCommand::Use { name } => select(&path, &name),
        ContextCommand::Show(arguments) => show(&path, &arguments, output),
        ContextCommand::Add(mut arguments) => {
            if global.key.is_none() && is_stdin_piped() {
                arguments.key_file.get_or_insert_with(|| "-".into());
            }
            add(&path, arguments, global)
        }
        ContextCommand::Remove { name } => remove(&path, &name),
    }
}

fn list(path: &Path, output: Output) -> Result<(), Failure> {
    let saved = context::read(path).map_err(|error| Failure::from_context(&error))?;
    let current = saved.current.as_deref();
    let shown = saved.contexts.iter().map(|(name, context)| ShownContext::new(path, name, current, context));
    let shown: Vec<_> = shown.collect();
    if output.is_json() {
        return shown.iter().try_for_each(|context| output.object(context));
    }
    output.table(&shown, &Names::new())
}

fn select(path: &Path, name: &str) -> Result<(), Failure> {
    let selected = context::change(path, |contexts| {
        let addr = contexts.named(name)?.addr.clone();
        contexts.current = Some(name.to_owned());
        Ok(addr)
    });
    let addr = selected.map_err(|error| Failure::from_context(&error))?;
    print_status(&format!("switched to context {name} ({addr})"));
    Ok(())
}

fn show(path: &Path, arguments: &ShowContextArguments, output: Output) -> Result<(), Failure> {
    let saved = context::read(path).map_err(|error| Failure::from_context(&error))?;
    let name = arguments.name.clone().or_else(|| saved.current.clone()).ok_or_else(|| {
        Failure::usage("no context is selected", "pass a context name, or run `fanfare context use NAME`")
    })?;
    let context = saved.named(&name).map_err(|error| Failure::from_context(&error))?;
    let mut shown = ShownContext::new(path, &name, saved.current.as_deref(), context);
    if let Some(key) = context.key.clone().filter(|_| arguments.reveal) {
        shown.key = key;
    }
    output.object(&shown)
}

fn add(path: &Path, arguments: AddContextArguments, global: &GlobalOptions) -> Result<(), Failure> {
    let Some(addr) = global.addr.clone() else {
        return Err(Failure::usage(
            "the context's address is missing",
            "pass --addr https://HOST:PORT, or http://HOST:PORT if the node does not use TLS",
        ));
    };
    let key = match &arguments.key_file {
        Some(file) => Some(read_key(file)?).filter(|key| !key.is_empty()),
        None => global.key.clone(),
    };
    let ca = global.ca.as_deref().map(absolute_file).transpose()?;
    let AddContextArguments { name, replace, select, .. } = arguments;
    let selected = context::change(path, |contexts| {
        check_name(&name)?;
        if !replace && contexts.contexts.contains_key(&name) {
            return Err(ContextError::Exists { name: name.clone() });
        }
        contexts.contexts.insert(name.clone(), Context { addr, key, ca });
        if select || contexts.current.is_none() {
            contexts.current = Some(name.clone());
        }
        Ok(contexts.current.clone().unwrap_or_default())
    });
    match selected.map_err(|error| Failure::from_context(&error))? {
        selected if selected == name => print_status(&format!("saved context {name} and switched to it")),
        selected => print_status(&format!(
            "saved context {name}; the current context is still {selected}, so run `fanfare context use {name}` to switch"
        )),
    }
    Ok(())
}

fn remove(path: &Path, name: &str) -> Result<(), Failure> {
    let selected = context::change(path, |contexts| {
        contexts.named(name)?;
        contexts.contexts.remove(name);
        let selected = contexts.current.as_deref() == Some(name);
        contexts.current = contexts.current.take().filter(|current| current != name);
        Ok(selected)
    });
    let selected = selected.map_err(|error| Failure::from_context(&error))?;
    print_status(&format!("removed {name}{}", if selected { "; no context is selected now" } else { "" }));
    Ok(())
}

/// Checks that the CA file can be opened and returns its absolute path, so that the context works from any directory.
/// Symlinks are not resolved, so their targets can change later.
fn absolute_file(path: &Path) -> Result<PathBuf, Failure> {
    let found = std::fs::File::open(path).and_then(|_| std::path::absolute(path));
    found.map_err(|error| {
        let message = format!("cannot read CA file {}: {error}", path.display());
        Failure::usage(message, "pass a PEM file with --ca")
    })
}

fn read_key(file: &Path) -> Result<String, Failure> {
    let read = if file == Path::new("-") {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(file)
    };
    let text = read
        .map_err(|error| Failure::usage(format!("cannot read key file {}: {error}", file.display()), ""))?;
    Ok(text.trim().to_owned())
}

/// Returns the key's prefix, which identifies it without revealing the secret.
fn masked(key: &str) -> String {
    let shown: String = key.chars().take(19).collect();
    if shown.len() < key.len() { format!("{shown}…") } else { "…".to_owned() }
}

#[cfg(test)]
mod tests;
