//! Injects a fault at each request of a sequence of steps.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use pooldeck_cluster::api::ApiError;

use super::{Cluster, Request, Status, Step, session::carry_out, unavailable};

/// A step that waits repeats its requests, so only the first few of each kind get a fault.
const MAX_REPEATS: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The request does not arrive.
    Dropped,
    /// The API server applies the write, but its answer is lost.
    ResponseLost,
    /// Someone else changes each Node just before the write.
    Conflict,
    /// This request fails, and so does each later one of its kind.
    Lasting,
    /// This request and all later ones fail, as if the captain had died.
    Disconnected,
}

type Assertion = Arc<dyn Fn(&Cluster) + Send + Sync>;

/// Executes steps with each [`Fault`] at each request, and then again without it.
pub struct FaultSearch {
    cluster: Cluster,
    steps: Vec<Step>,
    always: Assertion,
    when_done: Assertion,
}

impl FaultSearch {
    pub fn new(cluster: Cluster, steps: impl Into<Vec<Step>>) -> Self {
        Self {
            cluster,
            steps: steps.into(),
            always: Arc::new(|_| ()),
            when_done: Arc::new(|_| ()),
        }
    }

    /// Sets what must hold before each request, and at the end.
    pub fn always(mut self, assertion: impl Fn(&Cluster) + Send + Sync + 'static) -> Self {
        self.always = Arc::new(assertion);
        self
    }

    /// Sets what must hold after the last step.
    pub fn when_done(mut self, assertion: impl Fn(&Cluster) + Send + Sync + 'static) -> Self {
        self.when_done = Arc::new(assertion);
        self
    }

    /// Asserts that the steps finish, at the latest when they are repeated after the fault.
    pub fn run(self) {
        self.search(true);
    }

    /// Asserts that no fault lets the steps finish.
    pub fn run_refused(self) {
        self.search(false);
    }

    #[expect(clippy::print_stdout, reason = "a failing test must name its fault")]
    fn search(&self, must_finish: bool) {
        let requests = self.execute(None, must_finish);
        assert!(!requests.is_empty());

        for (index, request) in requests.iter().enumerate() {
            let repeats = requests[..index]
                .iter()
                .filter(|earlier| *earlier == request);
            if repeats.count() >= MAX_REPEATS {
                continue;
            }

            let mut faults = vec![Fault::Dropped, Fault::Lasting, Fault::Disconnected];
            if matches!(request, Request::Write(_)) {
                faults.extend([Fault::ResponseLost, Fault::Conflict]);
            }
            for fault in faults {
                // The test's output is shown only if it fails. Its last line then names the fault.
                println!("{fault:?} at request {index}: {request:?}");
                self.execute(Some((fault, index, request.clone())), must_finish);
            }
        }
    }

    /// Returns the requests of the steps, without their sleeps.
    fn execute(&self, fault: Option<(Fault, usize, Request)>, must_finish: bool) -> Vec<Request> {
        let mut cluster = self.cluster.clone();
        let is_repaired = Arc::new(AtomicBool::new(false));
        if let Some((fault, index, target)) = fault {
            let (count, is_repaired) = (AtomicUsize::new(0), Arc::clone(&is_repaired));
            cluster.hook(move |request, cluster| {
                if *request == Request::Sleep || is_repaired.load(Relaxed) {
                    return None;
                }
                let since = count.fetch_add(1, Relaxed).checked_sub(index)?;
                inject(fault, since, &target, request, cluster)
            });
        }
        let always = Arc::clone(&self.always);
        cluster.hook(move |_, cluster| {
            always(cluster);
            None
        });

        let mut requests = Vec::new();
        let mut is_done = true;
        for step in &self.steps {
            let mut outcome = cluster.execute(step);
            requests.append(&mut cluster.requests);
            if outcome.status != Status::Done {
                is_repaired.store(true, Relaxed);
                outcome = cluster.execute(step);
            }
            (self.always)(&cluster);

            is_done = outcome.status == Status::Done;
            if !is_done {
                assert!(!must_finish, "{outcome:#?}");
                break;
            }
        }

        assert_eq!(is_done, must_finish);
        if is_done {
            (self.when_done)(&cluster);
        }
        requests.retain(|request| *request != Request::Sleep);
        requests
    }
}

/// Decides the fate of the request that comes `since` requests after the `target` of the fault.
fn inject(
    fault: Fault,
    since: usize,
    target: &Request,
    request: &Request,
    cluster: &mut Cluster,
) -> Option<ApiError> {
    let is_same_kind = match (target, request) {
        (Request::Write(target), Request::Write(write)) => {
            std::mem::discriminant(target) == std::mem::discriminant(write)
        }
        _ => target == request,
    };

    match (fault, since, request) {
        (Fault::Dropped, 0, _) | (Fault::Disconnected, ..) => Some(unavailable()),
        (Fault::Lasting, ..) => is_same_kind.then(unavailable),
        (Fault::ResponseLost, 0, Request::Write(write)) => {
            drop(carry_out(cluster, write));
            Some(unavailable())
        }
        (Fault::Conflict, 0, _) => {
            let names = cluster
                .all("Node")
                .map(|node| node["metadata"]["name"].clone());
            for name in names.collect::<Vec<_>>() {
                cluster.edit("Node", name.as_str().unwrap());
            }
            None
        }
        _ => None,
    }
}
