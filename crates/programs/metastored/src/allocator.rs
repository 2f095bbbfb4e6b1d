//! Selects jemalloc as the allocator, and tunes it.

/// With glibc's allocator or mimalloc, a replica's memory keeps growing under a steady load (see the `soak` benchmark).
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc reads this C string before the first allocation. A symbol reaches every build, whereas `cargo install --git`
/// ignores the variables in `.cargo/config.toml`.
///
/// - Four arenas instead of four per core, because memory freed in one arena is not reused by another.
/// - Each thread caches 200 allocations per size class instead of 20. Dozens of calls start and end together, and the
///   cache misses cost about 1,000 instructions per call.
/// - Nothing above 4 KiB is cached. An idle thread never flushes its cache, which held 30 MiB after store checkpoints.
// SAFETY: it replaces jemalloc's weak `const char *` of this name, and a reference to an array is one pointer.
#[unsafe(export_name = "_rjem_malloc_conf")]
#[used]
static SETTINGS: &[u8; 85] =
    b"narenas:4,tcache_max:4096,tcache_ncached_max:1-4096:200,tcache_gc_incr_bytes:1048576\0";
