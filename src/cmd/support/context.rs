//! The context that every command runs with: global flags, settings, standard output, and how to
//! connect to the cluster.

use crate::args::globals::{Globals, OpFlag};
use crate::args::lock_token::{LockFlag, TOKEN_VARIABLE, parse_variable};
use crate::output::error::{Outcome, print_note, replace_hint};
use crate::output::stdout::Output;
use crate::support::renewal::{Renewal, follow_data_dir};
use dfs_backup::repository::Repository;
use dfs_client::location::local_path;
use dfs_client::{Client, ConnectOptions, FirstRead, InFlightChanges, LockToken, load_identity};
use dfs_core::config::Config;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::{REQUEST_TIMEOUT, WINDOW_BYTES_DEFAULT};
use dfs_core::types::{DfsPath, SessionId, Subject};
use dfs_env::Env;
use dfs_identity::Identity;
use dfs_json::lock_token;
use serde::Serialize;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// State shared by all tasks of one command.
pub struct Context {
    pub globals: Globals,
    /// Settings merged from files, environment variables and flags.
    pub config: Config,
    pub out: Output,
    /// Clock, RNG, task spawner and disk.
    pub env: Env,
    /// Mutations that were sent and have no response yet.
    pub in_flight: InFlightChanges,
    /// The operation id that a second run needs to resume this command, if it needs one.
    resume_op_id: OnceLock<String>,
    /// What to do after an interruption, if repeating the command is not enough.
    pub interrupt_hint: OnceLock<&'static str>,
    /// The backup repository whose locks must be removed after a signal.
    pub repository: OnceLock<Repository>,
    /// Set by the first task that starts to report how the command ended.
    pub exit_claimed: AtomicBool,
    /// Background renewal of the client certificate.
    pub renewal: Renewal,
}

/// Returns an environment variable. A value that is not UTF-8 counts as unset.
pub fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Rejects a URL in a setting, as in its flag.
fn ensure_local_paths(config: &Config) -> Result<()> {
    let server = &config.server;
    let paths = [
        &config.client.identity,
        &server.data,
        &server.join_secret_file,
        &server.gateway.tls_cert,
        &server.gateway.tls_key,
    ];
    for path in paths.into_iter().flatten() {
        local_path(path)?;
    }
    Ok(())
}

impl Context {
    /// Loads the settings and applies the global flags.
    ///
    /// # Errors
    /// `usage` for invalid settings or flags.
    pub fn new(globals: Globals, env: Env) -> Result<Context> {
        if let (None, Some(file)) = (&globals.config, env_var("DFS_CONFIG")) {
            dfs_client::location::local_path(file.as_ref())?;
        }
        let mut config = Config::load(globals.config.as_deref(), &env_var)?;
        globals.apply(&mut config)?;
        ensure_local_paths(&config)?;
        Ok(Context {
            globals,
            config,
            out: Output::stdout(),
            env,
            in_flight: InFlightChanges::default(),
            resume_op_id: OnceLock::new(),
            interrupt_hint: OnceLock::new(),
            repository: OnceLock::new(),
            exit_claimed: AtomicBool::new(false),
            renewal: Renewal::default(),
        })
    }

    /// Returns the operation id of a resumable command: the one given with `--op-id`, or a new one.
    /// Records it, so that an error that interrupts the command can name it.
    pub fn resumable_op(&self, op: &OpFlag) -> OpFlag {
        let given = op.op_id.clone();
        let is_generated = op.op_id.is_none();
        let id = given.unwrap_or_else(|| SessionId(self.env.rng.bytes16()).to_string());
        let id = self.resume_op_id.get_or_init(|| id).clone();
        OpFlag {
            op_id: Some(id),
            is_generated,
            lock: op.lock.clone(),
        }
    }

    /// Adds a hint on how to resume to an error that interrupts a resumable command.
    pub fn with_resume_hint(&self, error: Error) -> Error {
        match self.resume_op_id.get() {
            Some(id) => add_resume_hint(error, id),
            None => error,
        }
    }

    pub fn json(&self) -> bool {
        self.globals.json
    }

    /// Prints a result: the document with `--json`, and otherwise the line.
    pub fn show(&self, document: &impl Serialize, line: impl std::fmt::Display) -> Outcome {
        if self.json() {
            return self.out.json(document);
        }
        self.out.line(line)
    }

    /// Prints advice to standard error after the output so far, unless `--quiet` is set.
    pub fn advise(&self, text: impl std::fmt::Display) -> Outcome {
        self.out.flush()?;
        if !self.quiet() {
            print_note(text);
        }
        Ok(())
    }

    pub fn quiet(&self) -> bool {
        self.globals.quiet
    }

    pub fn verbose(&self) -> bool {
        self.globals.verbose > 0
    }

    /// Returns whether to show a progress bar: standard error is a terminal, and no flag disables
    /// it.
    pub fn shows_progress(&self) -> bool {
        let disabled = self.globals.quiet || self.globals.no_progress || self.globals.json;
        !disabled && std::io::stderr().is_terminal()
    }

    /// Prints a line to standard error if `-v` is set.
    pub fn note(&self, text: impl std::fmt::Display) {
        if self.verbose() {
            print_note(text);
        }
    }

    /// Prints the id that an operation was sent with if `-v` is set.
    pub fn note_op(&self, path: &DfsPath, op_id: &str) {
        self.note(format_args!("{path}: operation {op_id}"));
    }

    /// Returns the limit on bytes in flight for one transfer.
    pub fn window_bytes(&self) -> u64 {
        self.config.client.window.unwrap_or(WINDOW_BYTES_DEFAULT)
    }

    /// Returns the timeout of one request, including its retries.
    pub fn timeout(&self) -> Duration {
        self.config.client.timeout.unwrap_or(REQUEST_TIMEOUT)
    }

    /// Returns the subject of the configured identity.
    pub async fn subject(&self) -> Result<Subject> {
        let (identity, _) = self.identity_or_local_admin().await?;
        Ok(identity.credentials.certificate_info()?.subject)
    }

    /// Connects for a command that changes these remote paths, or what is below them. The client's
    /// changes carry the [`lock_tokens`]. A path at or below `.snap` is `denied` at once.
    pub async fn connect_to_change(
        &self,
        flag: &LockFlag,
        paths: impl IntoIterator<Item = &DfsPath>,
    ) -> Outcome<Client> {
        let paths = Vec::from_iter(paths);
        paths.iter().try_for_each(|path| path.ensure_live())?;
        let tokens = lock_tokens(flag, paths)?;
        Ok(self.connect().await?.with_lock_tokens(tokens))
    }

    /// Connects to the configured addresses with the configured identity.
    ///
    /// # Errors
    /// `denied`, with a hint, if there is no identity; the errors of [`Client::connect`].
    pub async fn connect(&self) -> Outcome<Client> {
        self.connect_to_read(Vec::new()).await
    }

    /// Like [`Context::connect`], for a command that starts with these reads.
    pub async fn connect_to_read(&self, first_reads: Vec<FirstRead>) -> Outcome<Client> {
        let (identity, path) = self.identity_or_local_admin().await?;
        let options = ConnectOptions {
            first_reads,
            ..self.connect_options(&identity)?
        };
        let client = Client::connect(self.env.clone(), options).await?;
        if let Some(path) = path {
            self.renewal.start(&self.env, &client, identity, path)?;
        } else if let Some(dir) = self.config.server.data.clone() {
            let following = follow_data_dir(self.env.clone(), client.clone(), identity, dir);
            self.env
                .spawn
                .spawn("certificate renewal", Box::pin(following));
        }
        Ok(client)
    }

    /// Returns the configured identity and its file.
    pub fn identity(&self) -> Result<(Identity, PathBuf)> {
        load_identity(self.config.client.identity.as_deref())
    }

    /// Like [`Context::identity`]. A user who has none, but can read the configured data directory of
    /// a node, gets the identity of `dfs login --data`, without a file.
    pub async fn identity_or_local_admin(&self) -> Result<(Identity, Option<PathBuf>)> {
        if let Some(dir) = &self.config.server.data
            && self.config.client.identity.is_none()
            && !dfs_identity::default_identity_path().is_ok_and(|path| path.exists())
        {
            dfs_identity::ensure_dir_format(dir)?;
            if matches!(dfs_identity::NodeMeta::load(dir), Ok(Some(_))) {
                let identity = Box::pin(dfs_node::identity_from_data_dir(&self.env, dir)).await?;
                return Ok((identity, None));
            }
        }
        let (identity, path) = self.identity()?;
        Ok((identity, Some(path)))
    }

    /// Returns the options for connecting to the configured addresses with `identity`.
    pub fn connect_options(&self, identity: &Identity) -> Result<ConnectOptions> {
        let mut options = ConnectOptions::configured(&self.config.client, identity)?;
        options.in_flight = self.in_flight.clone();
        Ok(options)
    }
}

/// Returns the tokens of `--lock-token`, or else those of `DFS_LOCK_TOKEN`, for a command that changes
/// these paths.
///
/// # Errors
/// `usage` for a malformed token; `locked` if the flag's tokens are for other paths.
pub fn lock_tokens<'a>(
    flag: &LockFlag,
    paths: impl IntoIterator<Item = &'a DfsPath>,
) -> Result<Vec<LockToken>> {
    let Some(text) = &flag.lock_token else {
        return parse_variable(env_var(TOKEN_VARIABLE));
    };
    let tokens = lock_token::parse(text)?;
    let paths = Vec::from_iter(paths.into_iter().map(before_pattern));
    lock_token::ensure_related(&tokens, &paths)?;
    Ok(tokens)
}

/// Returns the longest part of a path that has no character of a pattern. All matches are at or below
/// it.
fn before_pattern(path: &DfsPath) -> DfsPath {
    let mut literal = std::iter::successors(Some(path.clone()), DfsPath::parent);
    let literal = literal.find(|path| !path.as_str().contains(['*', '?', '[', '\\']));
    literal.unwrap_or_else(DfsPath::root)
}

fn add_resume_hint(error: Error, id: &str) -> Error {
    match error.code {
        Code::Interrupted | Code::Unavailable => {
            let hint = format!("to resume, run it again with --op-id {id} within an hour");
            replace_hint(error, &hint)
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_command_names_the_id_to_resume_with() {
        let stopped = Error::new(Code::Interrupted, "interrupted").hint("run it again");
        assert_eq!(
            add_resume_hint(stopped, "job").to_string(),
            "interrupted; to resume, run it again with --op-id job within an hour"
        );
        let other = Error::new(Code::Exists, "it exists").hint("remove it");
        assert_eq!(add_resume_hint(other.clone(), "job"), other);
    }
}
