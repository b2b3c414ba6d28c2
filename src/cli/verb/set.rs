
use super::{
    super::{
        CliResult, CliError, CliContext,
        ask::{self, json as written},
        confirm, open,
    },
    pool::not_found,
};
use crate::{
    fleet::{Pool, PoolName},
    store::{Commit, record::key, snapshot},
};

pub(super) fn set(
    ctx: &mut CliContext<'_>,
    name: &PoolName,
    env: Option<&str>,
    protected: bool,
    unprotected: bool,
) -> CliResult {
    ctx.may_act()?;
    if env.is_none() && !protected && !unprotected {
        return Err(CliError::Usage(
            "nothing is asked\nhint: give `--env`, `--protected` or `--unprotected`".to_owned(),
        ));
    }
    let opened = open::store(ctx)?;
    let key = key::pool(name);
    let stored = opened.store.get(&key)?.ok_or_else(|| not_found(name))?;
    let mut pool: Pool = snapshot::decode(&key, &stored.value)?;
    if unprotected && pool.protected {
        confirm::name(
            ctx,
            name.as_str(),
            "a key press is enough from then on to take less than a quarter of it away",
        )?;
    }
    if let Some(env) = env {
        validate_tag(env)?;
        pool.env = (!env.is_empty()).then(|| env.to_owned());
    }
    pool.protected = (pool.protected || protected) && !unprotected;
    let mut commit = Commit::default();
    commit.reads.insert(key.clone(), stored.revision);
    commit.writes.insert(key, Some(written(&pool)?));
    let env = pool.env.as_deref().unwrap_or("no tag");
    let word = if pool.protected {
        "protected"
    } else {
        "not protected"
    };
    let what = format!("set {name}: {env}, {word}");
    ask::audit(&mut commit, ctx.now(), &what)?;
    opened.store.commit(&commit)?;
    ctx.done(format!("{name}: {env}, {word}"))
}

fn validate_tag(env: &str) -> Result<(), CliError> {
    const LONGEST: usize = 16;
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
    if env.chars().count() <= LONGEST && env.chars().all(is_word) {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "`{}` is no tag\nhint: one word of up to {LONGEST} letters, digits, `-`, `_` and `.`, such as `PROD`",
        env.escape_debug()
    )))
}
