//! `dfs._native`, the extension module below the Python package in `python/dfs/`. It makes the client
//! library callable, and leaves convenience and policy to Python. Requests and results are JSON;
//! content is passed beside them. docs/design/interfaces/python.md describes both layers.
//!
//! | module | contents |
//! |---|---|
//! | `connection` | the class through which every call starts |
//! | `request`, `change` | the calls that have one result |
//! | `feed` | the calls that have many: walks, watches and diffs |
//! | `reader`, `buffer`, `writer` | open files |
//! | `lock` | a held lock |
//! | `paths` | tells paths and URLs apart |
//! | `runtime` | runs futures while Python waits; protects a parent's objects from a forked child |
//! | `convert`, `log` | turn results, errors and warnings into Python's |

mod buffer;
mod change;
mod connection;
mod convert;
mod feed;
mod lock;
mod log;
mod paths;
mod reader;
mod request;
mod runtime;
mod writer;

use pyo3::prelude::*;

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    log::install();
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add("EMBEDDED_BYTES_MAX", dfs_core::limits::EMBEDDED_BYTES_MAX)?;
    module.add("GROUP_BYTES", dfs_core::limits::GROUP_BYTES)?;
    module.add_function(wrap_pyfunction!(paths::without_scheme, module)?)?;
    module.add_function(wrap_pyfunction!(paths::ensure_local, module)?)?;
    module.add_class::<connection::Connection>()?;
    module.add_class::<feed::Feed>()?;
    module.add_class::<lock::Lock>()?;
    module.add_class::<reader::Reader>()?;
    module.add_class::<writer::Writer>()
}
