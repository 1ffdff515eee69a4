//! The memory allocator and its settings.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Megabyte buffers are allocated and freed on several threads. glibc returns each to the kernel,
/// which took a large part of the time of `archive verify`, and musl has one global lock. The cost
/// of mimalloc is that freed memory stays resident for another second.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Environment variables that make the allocators return freed buffers to the kernel at once. The
/// second is for glibc, which allocates for zstd, and would keep a context for each thread.
const EAGER_RELEASE: [(&str, &str); 2] =
    [("MIMALLOC_PURGE_DELAY", "0"), ("MALLOC_MMAP_THRESHOLD_", "1048576")];

/// Trades some CPU time for a lower peak of resident memory. Variables that the user has set are
/// kept.
///
/// Without `unsafe`, the allocators can be configured only through the environment at startup, so
/// this function executes the program again in the same process. Call it before any other work.
pub fn release_memory_eagerly() {
    let missing: Vec<_> =
        EAGER_RELEASE.into_iter().filter(|(name, _)| env::var_os(name).is_none()).collect();
    if missing.is_empty() {
        return;
    }
    let mut arguments = env::args_os();
    let program = env::current_exe().ok().filter(|path| path.exists());
    if let Some((program, name)) = program.zip(arguments.next()) {
        // If this fails, the command runs with the default settings.
        let _ = Command::new(program).arg0(name).args(arguments).envs(missing).exec();
    }
}
