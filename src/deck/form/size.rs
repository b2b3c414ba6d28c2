
use super::Form;
use crate::{
    deck::world::FleetStatus,
    fleet::{Capacity, Pool, ServerName},
};

impl Form {
    /// True for CPUs and for memory, where the pool may have any, for nobody ever asked for them.
        pub fn any(&self, status: &FleetStatus) -> (bool, bool) {
        self.its_pool(status).map_or((false, false), |pool| {
            let (cores, memory) = pool.desired.constraints();
            (cores.is_none(), memory.is_none())
        })
    }

    /// The workers' hardware now.
        pub fn now(&self, status: &FleetStatus) -> Capacity {
        self.its_pool(status).map(Pool::capacity).unwrap_or_default()
    }

    /// Hardware with the ticked servers: a member counts as it was taken into the pool, everybody else as it was found.
        pub fn would_be(&self, status: &FleetStatus) -> Capacity {
        let one = |name: &ServerName| self.size(status, name);
        self.ticked.iter().filter_map(one).sum()
    }

    /// A server's hardware, as it counts here.
        pub fn size(&self, status: &FleetStatus, name: &ServerName) -> Option<Capacity> {
        let member = self.its_pool(status);
        let member = member.and_then(|pool| Some(pool.members.get(name)?.capacity));
        member.or_else(|| status.server(name)?.capacity)
    }

    /// A step that is felt: the smallest of the pool's workers, or of the spare servers where one more is to come.
        pub fn one_server(&self, status: &FleetStatus, more: bool) -> Capacity {
        let workers = self.workers.iter().filter(|_| !more);
        let workers = workers.filter_map(|name| self.size(status, name));
        let spares = status
            .spares()
            .filter(|row| !self.ticked.contains(&row.name));
        let spares = spares.filter_map(|row| row.capacity);
        let smallest = |all: &mut dyn Iterator<Item = Capacity>| {
            all.reduce(|a, b| Capacity::new(a.cores.min(b.cores), a.memory.min(b.memory)))
        };
        smallest(&mut workers.into_iter())
            .or_else(|| smallest(&mut spares.into_iter()))
            .unwrap_or_default()
    }

    fn its_pool<'w>(&self, status: &'w FleetStatus) -> Option<&'w Pool> {
        status.snapshot.fleet.pools.get(self.pool.as_ref()?)
    }
}
