//! The `dfs` binary: passes its arguments to `cmd` and exits with the returned status.

#![allow(unsafe_code, reason = "exports a symbol for jemalloc")]

use std::process::ExitCode;

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options: a thread returns free pages to the system within half a second, even if the
/// process allocates nothing more. Buffers of 8 MiB and more are no exception; by default they would be
/// returned at once, and zeroed again for the next chunk. Buffers of 16 KiB and more get no extra page
/// for a random offset. Each thread caches buffers of up to 64 KiB, because quinn allocates one for each
/// batch of packets. `_RJEM_MALLOC_CONF` in the environment overrides these options.
#[cfg(feature = "jemalloc")]
// SAFETY: jemalloc defines this symbol as a weak pointer to a C string, for programs to replace.
#[unsafe(export_name = "_rjem_malloc_conf")]
static ALLOCATOR_OPTIONS: &u8 =
    &c"background_thread:true,max_background_threads:1,dirty_decay_ms:500,oversize_threshold:0,\
       cache_oblivious:false,tcache_max:65536"
        .to_bytes_with_nul()[0];

fn main() -> ExitCode {
    // Disable transparent huge pages: zeroing 2 MiB on first touch costs more than they save here,
    // and they double the memory of an idle node. If the call fails, the process is only slower.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    ExitCode::from(dfs_cmd::main(std::env::args_os()))
}
