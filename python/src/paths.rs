//! Gives Python the command line's rules for URLs.

use crate::convert::OrRaise;
use dfs_client::location;
use pyo3::prelude::*;
use std::path::PathBuf;

#[pyfunction]
pub fn without_scheme(py: Python<'_>, path: &str) -> PyResult<String> {
    location::without_scheme(path)
        .map(str::to_owned)
        .or_raise(py)
}

#[pyfunction]
pub fn ensure_local(py: Python<'_>, path: PathBuf) -> PyResult<()> {
    location::local_path(&path).map(drop).or_raise(py)
}
