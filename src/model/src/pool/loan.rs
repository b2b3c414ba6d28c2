//! Workers that one pool has borrowed from another. Only the borrowing pool records a loan.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{Capacity, Fleet, Pool, PoolName, ServerName};

/// Records that a worker belongs to another pool, to which it moves back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loan {
    pub lender: PoolName,
    pub until: Timestamp,
}

/// A worker that is on loan.
#[derive(Debug, Clone, Copy)]
pub struct LentWorker<'a> {
    pub server: &'a ServerName,
    pub borrower: &'a PoolName,
    pub until: Timestamp,
    /// With installed memory.
    pub capacity: Capacity,
}

impl Fleet {
    /// Returns the workers that other pools have borrowed from `lender`.
    pub fn lent_workers(&self, lender: &PoolName) -> Vec<LentWorker<'_>> {
        let mut lent = Vec::new();
        for borrower in self.pools.values() {
            for (server, loan) in &borrower.loans {
                if loan.lender == *lender {
                    lent.push(LentWorker {
                        server,
                        borrower: &borrower.name,
                        until: loan.until,
                        capacity: borrower.installed_capacity_of([server]),
                    });
                }
            }
        }
        lent
    }

    /// Returns the installed capacity of the workers that `lender` has lent.
    pub fn lent_capacity(&self, lender: &PoolName) -> Capacity {
        let lent = self.lent_workers(lender);
        let hidden = self
            .pools
            .get(lender)
            .map(|pool| pool.automatic_size.lent_out_of_scope);
        lent.iter()
            .map(|worker| worker.capacity)
            .chain(hidden)
            .sum()
    }
}

impl Pool {
    /// Returns the installed capacity of the workers that the pool has borrowed.
    pub fn borrowed_capacity(&self) -> Capacity {
        self.installed_capacity_of(self.loans.keys())
    }

    /// Returns whether `workers` are all borrowed. A pool with only those could never return the last one.
    pub fn are_all_borrowed<'n>(&self, workers: impl IntoIterator<Item = &'n ServerName>) -> bool {
        !self.loans.is_empty()
            && workers
                .into_iter()
                .all(|name| self.loans.contains_key(name))
    }

    /// Pairs each borrowed worker in `replaced` with the `joining` workers that take over its loan:
    /// as many as provide its capacity. All of them must be members.
    pub fn loan_successors<'n>(
        &self,
        replaced: impl IntoIterator<Item = &'n ServerName>,
        joining: impl IntoIterator<Item = &'n ServerName>,
    ) -> Vec<(&'n ServerName, &'n ServerName)> {
        let mut joining = joining.into_iter();
        let mut pairs = Vec::new();
        for borrowed in replaced {
            if !self.loans.contains_key(borrowed) {
                continue;
            }

            let mut missing = self.installed_capacity_of([borrowed]);
            while missing != Capacity::default()
                && let Some(successor) = joining.next()
            {
                missing = missing.saturating_sub(self.installed_capacity_of([successor]));
                pairs.push((borrowed, successor));
            }
        }
        pairs
    }
}
