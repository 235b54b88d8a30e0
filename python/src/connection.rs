//! A connected client, through which every call starts.

use crate::change;
use crate::convert::{OrRaise, documents_or_exceptions, exception_value, from_json};
use crate::feed::Feed;
use crate::lock::Lock;
use crate::reader::{self, Reader, Wanted};
use crate::request::Executor;
use crate::runtime::{Owned, Runtime, run, seconds};
use crate::writer::Writer;
use bytes::Bytes;
use dfs_client::types::DfsPath;
use dfs_client::{Client, ConnectOptions, Error, Result, load_identity};
use dfs_core::config::{Config, addresses};
use dfs_json::lock_token;
use futures::future::join_all;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use serde::Deserialize;
use std::path::PathBuf;
use tokio::sync::Semaphore;

/// Small ranges that one call fetches at once. Each uses a QUIC stream.
const FETCHES_MAX: usize = 64;

/// What overrides the user's configuration, as the global flags of the command line do.
#[derive(Deserialize)]
struct Settings {
    cluster: Option<String>,
    identity: Option<PathBuf>,
    config: Option<PathBuf>,
    timeout: Option<f64>,
    wait_for_quorum: bool,
    lock_token: Option<String>,
}

/// A client of one cluster.
#[pyclass(frozen, module = "dfs._native")]
pub struct Connection {
    client: Owned<Client>,
}

async fn connect(runtime: &Runtime, settings: Settings) -> Result<Client> {
    let variable = |name: &str| std::env::var(name).ok();
    let mut config = Config::load(settings.config.as_deref(), &variable)?.client;
    if let Some(cluster) = &settings.cluster {
        config.cluster = addresses(cluster)?;
    }
    config.timeout = settings
        .timeout
        .map(seconds)
        .transpose()?
        .or(config.timeout);
    config.identity = settings.identity.or(config.identity);
    let tokens = settings
        .lock_token
        .as_deref()
        .map(lock_token::parse)
        .transpose()?;
    let (identity, file) = load_identity(config.identity.as_deref())?;
    // The program may change its working directory.
    let file = std::path::absolute(&file).map_err(|e| Error::io("find", &file, &e))?;
    let mut options = ConnectOptions::configured(&config, &identity)?;
    options.wait_for_quorum = settings.wait_for_quorum;
    let client = Client::connect(runtime.env.clone(), options).await?;
    let renewal = client.clone().keep_renewed(identity, file);
    runtime.env.spawn.spawn("certificate renewal", renewal);
    Ok(client.with_lock_tokens(tokens.unwrap_or_default()))
}

#[pymethods]
impl Connection {
    #[new]
    fn new(py: Python<'_>, settings: &str) -> PyResult<Connection> {
        let connecting = connect(Runtime::get(py)?, from_json(settings).or_raise(py)?);
        let client = run(py, connecting)?.or_raise(py)?;
        Ok(Connection {
            client: Owned::new(py, client)?,
        })
    }

    /// Executes requests concurrently, and returns a document or an exception for each.
    fn call<'py>(
        &self,
        py: Python<'py>,
        requests: Vec<(String, Vec<PyBackedBytes>)>,
    ) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let executor = Executor::new(self.client.get()?.clone());
        let mut parsed = Vec::new();
        for (request, contents) in requests {
            let contents = contents.iter().map(|bytes| Bytes::copy_from_slice(bytes));
            parsed.push((from_json(&request).or_raise(py)?, Vec::from_iter(contents)));
        }
        let results = run(py, async move {
            let execute = |(request, contents)| executor.execute(request, contents);
            join_all(parsed.into_iter().map(execute)).await
        })?;
        Ok(documents_or_exceptions(py, results))
    }

    /// Reads ranges concurrently. Returns for each its bytes, a reader if it is large, or an exception.
    fn fetch<'py>(&self, py: Python<'py>, wanted: Vec<Wanted>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let client = self.client.get()?.clone();
        let results = run(py, async move {
            let permits = Semaphore::new(FETCHES_MAX);
            let fetch = |one| reader::fetch(&client, one, &permits);
            join_all(wanted.into_iter().map(fetch)).await
        })?;
        let values = results.into_iter().map(|result| match result {
            Ok(fetched) => fetched.into_python(py),
            Err(error) => Ok(exception_value(py, error)),
        });
        values.collect()
    }

    fn reader(
        &self,
        py: Python<'_>,
        path: String,
        version: Option<u64>,
        etag: Option<String>,
    ) -> PyResult<Reader> {
        let client = self.client.get()?.clone();
        let open = async move { reader::open(&client, &path, version, etag.as_deref()).await };
        Reader::new(py, run(py, open)?.or_raise(py)?)
    }

    fn writer(&self, py: Python<'_>, operation: &str) -> PyResult<Writer> {
        let client = self.client.get()?.clone();
        let operation = from_json(operation).or_raise(py)?;
        let mut contents = vec![Bytes::new()].into_iter();
        let prepare = async move { change::prepare(&client, operation, &mut contents).await };
        Writer::start(
            py,
            self.client.get()?.clone(),
            run(py, prepare)?.or_raise(py)?,
        )
    }

    fn feed(&self, py: Python<'_>, path: &str, source: &str) -> PyResult<Feed> {
        let path = DfsPath::parse(path).or_raise(py)?;
        Feed::start(
            py,
            self.client.get()?.clone(),
            path,
            from_json(source).or_raise(py)?,
        )
    }

    fn lock(&self, py: Python<'_>, path: &str, ttl: f64, wait: f64) -> PyResult<Lock> {
        let path = DfsPath::parse(path).or_raise(py)?;
        let ttl = seconds(ttl).or_raise(py)?;
        let wait = seconds(wait).or_raise(py)?;
        Lock::acquire(py, self.client.get()?.clone(), path, ttl, wait)
    }

    /// Returns a connection whose changes also carry the tokens of `lock`.
    fn under(&self, py: Python<'_>, lock: &Bound<'_, Lock>) -> PyResult<Connection> {
        let client = self.client.get()?;
        let tokens = client.lock_tokens().iter().chain(&lock.get().tokens);
        Ok(Connection {
            client: Owned::new(py, client.with_lock_tokens(tokens.cloned()))?,
        })
    }

    fn request_counts(&self) -> PyResult<Vec<(&'static str, u64)>> {
        Ok(self.client.get()?.request_counts())
    }
}
