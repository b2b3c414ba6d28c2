//! Shares the answer to a request between concurrent checks.

use std::{
    collections::HashMap,
    hash::{BuildHasher, Hash, RandomState},
    sync::Arc,
};

use tokio::sync::{Mutex, OnceCell};

/// Answers by the hash of their question. The questions come from pods, and can be large.
pub(super) struct Memo<T> {
    hasher: RandomState,
    answers: Mutex<HashMap<u64, Arc<OnceCell<T>>>>,
}

impl<T: Clone> Memo<T> {
    pub fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            answers: Mutex::default(),
        }
    }

    /// Returns the answer to `question`. Only the first caller runs `ask`, and the others wait for it.
    pub async fn get(&self, question: impl Hash, ask: impl Future<Output = T>) -> T {
        let key = self.hasher.hash_one(question);
        let answer = Arc::clone(self.answers.lock().await.entry(key).or_default());
        answer.get_or_init(|| ask).await.clone()
    }
}
