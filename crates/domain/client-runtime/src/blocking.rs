//! Runs blocking work off the async threads.

/// Runs `work` on the blocking thread pool. A panic in it propagates to the caller.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The task never started: the runtime is shutting down and will drop this future.
        Err(_) => std::future::pending().await,
    }
}
