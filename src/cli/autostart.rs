//! Starts a background captain when none is running.

use std::{
    env,
    ffi::OsString,
    fs::{File, OpenOptions, Permissions},
    io,
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use rustix::fs::OFlags;

use super::{CliContext, CliError, open, open::OpenStore, submit::POLL_INTERVAL};
use crate::store::{
    LEASE_TTL, Store, StoreError,
    location::{StoreLocation, file_mode_in},
};

const PATIENCE: Duration = Duration::from_secs(15);

pub fn has_captain(store: &dyn Store) -> Result<bool, StoreError> {
    Ok(store.lease()?.is_some_and(|lease| lease.age <= LEASE_TTL))
}

pub fn captain(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
) -> Result<Option<Timestamp>, CliError> {
    if has_captain(opened.store.as_ref())? {
        return Ok(None);
    }
    ctx.require_writable()?;
    let started = ctx.now();
    let summons = CaptainLauncher::of(ctx, opened)?;
    let child = summons.start()?;
    ctx.note(format!(
        "no captain was there: started one, process {}; {}",
        child.id(),
        summons.ends()
    ))?;
    summons.wait(child)?;
    Ok(Some(started))
}

pub struct CaptainLauncher {
    store: Arc<dyn Store>,
    program: PathBuf,
    words: Vec<OsString>,
    log: PathBuf,
}

impl CaptainLauncher {
    pub fn of(ctx: &CliContext<'_>, opened: &OpenStore) -> Result<Self, CliError> {
        let inventory = open::inventory_place(ctx).ok_or_else(open::no_inventory)?;
        let Some(folder) = open::folder(&opened.place) else {
            return Err(CliError::Usage(
                "a store in memory is seen by no other process\nhint: name one with `--store sqlite:FILE`"
                    .to_owned(),
            ));
        };
        let mut words: Vec<OsString> = ["captain", "--until-idle", "--detached", "--inventory"]
            .map(Into::into)
            .into();
        words.push(inventory.into());
        if let (Some(_), StoreLocation::Explicit(file)) = (&ctx.common.store, &opened.place) {
            let file = env::current_dir()?.join(file);
            words.push("--store".into());
            words.push(format!("sqlite:{}", file.display()).into());
        }
        Ok(Self {
            store: Arc::clone(&opened.store),
            program: env::current_exe()?,
            words,
            log: folder.join("captain.log"),
        })
    }

    pub fn ends(&self) -> String {
        format!(
            "it ends when nobody looks and nothing runs (log: {})",
            self.log.display()
        )
    }

    pub fn call(&self) -> Result<(), CliError> {
        if self.somebody_acts()? {
            return Ok(());
        }
        let child = self.start()?;
        self.wait(child)
    }

    fn somebody_acts(&self) -> Result<bool, CliError> {
        let (mut before, mut renewed) = (None, false);
        while let Some(lease) = self.store.lease()?.filter(|it| it.age <= LEASE_TTL) {
            if renewed {
                return Ok(true);
            }
            renewed = before.is_some_and(|age| lease.age < age);
            before = Some(lease.age);
            thread::sleep(POLL_INTERVAL);
        }
        Ok(false)
    }

    fn start(&self) -> Result<Child, CliError> {
        let child = self.open_log().and_then(|log| {
            let mut command = Command::new(&self.program);
            let command = command.args(&self.words).stdin(Stdio::null());
            command.stdout(log.try_clone()?).stderr(log).spawn()
        });
        child.map_err(|error| {
            CliError::Failed(format!(
                "no captain can be started: {error}\nhint: start one yourself with `pooldeck captain`"
            ))
        })
    }

    fn open_log(&self) -> io::Result<File> {
        let mode = file_mode_in(self.log.parent().unwrap_or(Path::new(".")))?;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(mode)
            .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
            .open(&self.log)?;
        if !log.metadata()?.is_file() {
            return Err(io::Error::other("its log is no file"));
        }
        _ = log.set_permissions(Permissions::from_mode(mode));
        Ok(log)
    }

    fn wait(&self, mut child: Child) -> Result<(), CliError> {
        let since = Instant::now();
        while !has_captain(self.store.as_ref())? {
            let ended = child.try_wait()?.is_some();
            if ended || since.elapsed() > PATIENCE {
                return Err(CliError::Failed(format!(
                    "the captain did not come up: {}\nhint: its log is {}",
                    last_words(&self.log),
                    self.log.display()
                )));
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

pub fn attend(ctx: &mut CliContext<'_>, opened: &OpenStore) -> Result<bool, CliError> {
    let can = !ctx.common.read_only && open::inventory_place(ctx).is_some();
    if can {
        captain(ctx, opened)?;
        return Ok(true);
    }
    Ok(has_captain(opened.store.as_ref())?)
}

fn last_words(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().rev().take(3).collect();
    if lines.is_empty() {
        return "it said nothing".to_owned();
    }
    lines.into_iter().rev().collect::<Vec<_>>().join("; ")
}
