//! Turns an operator's request into a plan: the steps to run, what to do if one fails, and a
//! preview of the consequences.
//!
//! Planning is pure. The caller passes in the stored fleet, the latest observations and the time,
//! and the same inputs always give the same plan. A client can therefore show a preview without
//! contacting a server, and the captain can plan again to see whether that preview still holds.
//! This crate executes nothing.
//!
//! Start reading at [`ops::plan()`]. [`ops::restart`] is a small, complete operation, and
//! [`ops::resize`] is the central one.
//!
//! # Main types
//!
//! | Type | Meaning |
//! |---|---|
//! | [`ops::Request`] | An operation with its arguments |
//! | [`ops::Operation`] | The trait through which each kind of request is planned |
//! | [`plan::PlanContext`] | Everything that planning may read |
//! | [`plan::draft::Draft`] | A plan under construction |
//! | [`plan::Plan`] | The result, whose ID is a fingerprint of its content |
//! | [`plan::Step`] | One script applied to one server or to the pool, after its dependencies |
//! | [`plan::RunPolicy`], [`plan::StepPolicy`] | What a failure means, and what success records |
//! | [`plan::PlanSummary`] | The preview: title, warnings and required confirmation |
//! | [`plan::PlanError`] | Why a request is rejected, with a hint for the operator |
//!
//! # Layers
//!
//! Each layer imports only those listed before it.
//!
//! 1. [`steps`] is the catalog of what can be done to a server. Each [`steps::Action`] has a script
//!    from `assets/steps/` and a spec, which says where it runs and how it is undone.
//! 2. [`plan`] has the plan types and the building blocks: step graphs, server selection,
//!    predictions of pod scheduling, shared checks and the linter. They are generic over the
//!    request, so they cannot depend on a particular operation.
//! 3. [`ops`] has one module per operation, which combines those blocks.
//!
//! The run engine does not know the operations either. Whatever it must do differently for one of
//! them is written into the plan's [`plan::policy`].
//!
//! # The path of one request
//!
//! An operator asks for 32 more cores in the pool `web`:
//!
//! 1. The client builds an [`ops::Resize`] and passes it to [`ops::plan()`].
//! 2. The operation checks that the pool has no open run and that its API is reachable.
//! 3. [`plan::sizing`] finds the compatible spares, and selects those that provide the cores. If
//!    workers were leaving, [`plan::pods`] would predict what happens to their pods.
//! 4. [`plan::builder`] adds the steps that claim, prepare, join and test each new server.
//! 5. The operation sets the policy, writes the preview and returns its draft.
//! 6. The [`plan::checks`] that all operations share are applied, such as those of host keys and
//!    etcd quorum. The draft then gets its ID and becomes a plan.
//! 7. Once the operator confirms, the captain plans the request again. It starts the run only if
//!    the new plan is no worse than the preview ([`plan::compare`]) and passes [`plan::lint`].

pub mod ops;
pub mod plan;
pub mod steps;
