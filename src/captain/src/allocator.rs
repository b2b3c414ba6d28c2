//! Tunes the memory allocator for a long-running process.

/// Makes all threads allocate from one glibc arena. Call it before starting threads. Does nothing
/// with another C library.
///
/// The API rebuilds its view of the fleet on whichever thread serves the request, and each arena
/// keeps what was freed in it. With the default of eight arenas per core, that tripled the resident
/// size in `benches/service.rs`. See `M_ARENA_MAX` in mallopt(3).
pub fn use_one_malloc_arena() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "mallopt has no safe wrapper")]
    // SAFETY: mallopt takes no pointers, and only changes a setting under the allocator's lock.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}
