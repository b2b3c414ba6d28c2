//! Fetches the manifests and Helm charts of add-ons on the captain's host, and verifies them.

use std::{
    env,
    ffi::OsStr,
    io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use futures::future::BoxFuture;
use pooldeck_model::{Diagnostic, ErrorKind, addon::Chart, shell, text::checksum};
use pooldeck_planner::plan::policy::{Download, Downloads};
use reqwest::{Certificate, Url, redirect::Policy};
use tokio::{fs, process::Command, time::timeout};

use crate::http;

/// The largest upstream manifests, with their CRDs, have a few megabytes.
const MAX_BYTES: usize = 32 << 20;

/// Time limit for one file.
const TIMEOUT: Duration = Duration::from_mins(2);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// The source of add-on files: the network and the local disk, or the simulator.
pub trait Downloader: Send + Sync {
    /// Returns the content of `file`, which is one of `downloads.files`.
    ///
    /// # Errors
    /// If the file is unavailable, or does not have its pinned checksum or version.
    fn fetch<'a>(
        &'a self,
        file: &'a Download,
        downloads: &'a Downloads,
    ) -> BoxFuture<'a, Result<Vec<u8>, Diagnostic>>;
}

/// The real [`Downloader`]. It uses the proxy variables and Helm's settings of the captain's process.
pub struct NetworkDownloader;

impl Downloader for NetworkDownloader {
    fn fetch<'a>(
        &'a self,
        file: &'a Download,
        downloads: &'a Downloads,
    ) -> BoxFuture<'a, Result<Vec<u8>, Diagnostic>> {
        Box::pin(async move {
            timeout(TIMEOUT, fetch(file, downloads))
                .await
                .map_err(|_| {
                    let message = format!("timed out fetching {}", file.file_name());
                    Diagnostic::new(ErrorKind::Timeout, message).with_hint(MIRROR_HINT)
                })?
        })
    }
}

const MIRROR_HINT: &str = "check that the captain's host can reach it, or set `addon_mirror` in `pooldeck_kubernetes`; `pooldeck addon sources` lists the files";

async fn fetch(file: &Download, downloads: &Downloads) -> Result<Vec<u8>, Diagnostic> {
    match file {
        Download::Helm => read_file(&helm_path()?).await,
        Download::Manifest(manifest) => {
            let location =
                mirrored(downloads, manifest.mirror_path()).unwrap_or_else(|| manifest.url.clone());
            let content = read(&location, downloads).await?;
            verify(&location, &content, &manifest.sha256)?;
            Ok(content)
        }
        Download::Chart(chart) => chart_archive(chart, downloads).await,
    }
}

/// Returns the location of `path` on the add-on mirror, if one is configured.
fn mirrored(downloads: &Downloads, path: &str) -> Option<String> {
    let mirror = downloads.mirror.as_ref()?;
    Some(format!("{}/{path}", mirror.trim_end_matches('/')))
}

fn verify(location: &str, content: &[u8], expected: &str) -> Result<(), Diagnostic> {
    let found = checksum::sha256(content);
    if found == expected {
        return Ok(());
    }

    Err(Diagnostic::new(
        ErrorKind::Conflict,
        format!("checksum mismatch for {location}"),
    )
    .with_cause(format!("expected SHA-256 {expected}, found {found}"))
    .with_hint("the file was changed or damaged; replace it, or correct the definition"))
}

/// Reads the file at `location`, which is an absolute path or a URL.
async fn read(location: &str, downloads: &Downloads) -> Result<Vec<u8>, Diagnostic> {
    let content = match Url::parse(location) {
        Ok(url) => get(url, &downloads.ca_certificates).await,
        Err(_) => read_file(Path::new(location)).await,
    };
    content.map_err(|error| {
        Diagnostic::new(error.kind, format!("failed to fetch {location}"))
            .with_cause(error.cause.unwrap_or(error.message))
            .with_hint(MIRROR_HINT)
    })
}

async fn read_file(path: &Path) -> Result<Vec<u8>, Diagnostic> {
    fs::read(path).await.map_err(|error| {
        Diagnostic::new(ErrorKind::Io, format!("cannot read {}", path.display())).with_cause(error)
    })
}

/// Downloads at most [`MAX_BYTES`], trusting `ca_certificates` in addition to the usual roots.
async fn get(url: Url, ca_certificates: &[String]) -> Result<Vec<u8>, Diagnostic> {
    let roots = Certificate::from_pem_bundle(ca_certificates.join("\n").as_bytes());
    // The request has no credentials and the content is verified, so any redirect is safe.
    let client = http::client(&url, None)?
        .redirect(Policy::default())
        .timeout(TIMEOUT)
        .connect_timeout(CONNECT_TIMEOUT)
        .tls_certs_merge(roots.map_err(http::error)?)
        .build()
        .map_err(http::error)?;

    http::read_body(http::send(client.get(url)).await?, MAX_BYTES).await
}

/// Returns a chart as a `.tgz` archive, after checking its version and any pinned checksum.
async fn chart_archive(chart: &Chart, downloads: &Downloads) -> Result<Vec<u8>, Diagnostic> {
    let directory = tempfile::tempdir().map_err(directory_error)?;
    save_chart(chart, downloads, directory.path()).await?;

    // Helm chooses the name of the archive, but it is the only file in the directory.
    let mut files = fs::read_dir(directory.path())
        .await
        .map_err(directory_error)?;
    let entry = files.next_entry().await.map_err(directory_error)?;
    let archive = entry.map(|entry| entry.path()).unwrap_or_default();
    let content = read_file(&archive).await?;

    if let Some(expected) = &chart.sha256 {
        verify(&chart.describe(), &content, expected)?;
    }
    verify_version(chart, &archive).await?;
    Ok(content)
}

/// Puts the chart's archive into `directory`, from the local disk, the mirror or its repository.
async fn save_chart(
    chart: &Chart,
    downloads: &Downloads,
    directory: &Path,
) -> Result<(), Diagnostic> {
    let name = OsStr::new(&chart.name);
    let destination = [OsStr::new("--destination"), directory.as_os_str()];

    if chart.is_local() && Path::new(name).is_dir() {
        helm(&[[OsStr::new("package"), name], destination].concat()).await?;
        return Ok(());
    }

    // The mirror does not apply to local charts.
    let location = if chart.is_local() {
        Some(chart.name.clone())
    } else {
        mirrored(downloads, &chart.mirror_path())
    };
    if let Some(location) = location {
        let content = read(&location, downloads).await?;
        let archive = directory.join("chart.tgz");
        return fs::write(archive, content).await.map_err(directory_error);
    }

    let mut arguments = vec![OsStr::new("pull"), name];
    arguments.extend(destination);
    arguments.extend([OsStr::new("--version"), chart.version.as_ref()]);
    if let Some(repository) = &chart.repository {
        arguments.extend([OsStr::new("--repo"), repository.as_ref()]);
    }
    helm(&arguments)
        .await
        .map_err(|error| error.with_hint(MIRROR_HINT))?;
    Ok(())
}

/// Fails unless the archive has the chart's version. A leading `v` is ignored.
async fn verify_version(chart: &Chart, archive: &Path) -> Result<(), Diagnostic> {
    let yaml = helm(&["show".as_ref(), "chart".as_ref(), archive.as_os_str()]).await?;
    let metadata: serde_json::Value = serde_yaml::from_slice(&yaml).unwrap_or_default();
    let version = metadata["version"].as_str().unwrap_or("unknown");

    if version.trim_start_matches('v') != chart.version.trim_start_matches('v') {
        return Err(Diagnostic::invalid_input(
            format!(
                "the chart {} has version {version}, not {}",
                chart.name, chart.version
            ),
            "correct `helm.chart.version`, and add the definition again",
        ));
    }
    Ok(())
}

fn directory_error(error: io::Error) -> Diagnostic {
    Diagnostic::new(ErrorKind::Io, "failed to use a temporary directory").with_cause(error)
}

/// Returns `POOLDECK_HELM`, or else the first `helm` in `PATH`.
fn helm_path() -> Result<PathBuf, Diagnostic> {
    if let Some(configured) = env::var_os("POOLDECK_HELM") {
        return Ok(PathBuf::from(configured));
    }

    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path)
        .map(|directory| directory.join("helm"))
        .find(|candidate| candidate.is_file());
    found.ok_or_else(|| {
        Diagnostic::new(ErrorKind::NotFound, "`helm` is not installed on the captain's host")
            .with_hint("install it from https://helm.sh in the captain's PATH, or set POOLDECK_HELM for the captain")
    })
}

/// Runs Helm and returns its standard output.
async fn helm(arguments: &[&OsStr]) -> Result<Vec<u8>, Diagnostic> {
    let failed = Diagnostic::new(
        ErrorKind::InvalidInput,
        format!("{} failed", shell!("helm {}", arguments[0].display())),
    );

    let mut command = Command::new(helm_path()?);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true);

    match command.output().await {
        Ok(output) if output.status.success() => Ok(output.stdout),
        Ok(output) => Err(failed.with_cause(String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(failed.with_cause(error)),
    }
}

#[cfg(test)]
mod tests {
    use pooldeck_model::addon::Manifest;

    use super::*;

    #[tokio::test]
    async fn manifest_comes_from_the_mirror_and_must_match_its_checksum() {
        let mirror = tempfile::tempdir().unwrap();
        let file = Download::Manifest(Manifest {
            url: "https://example.invalid/v1/app.yaml".to_owned(),
            sha256: checksum::sha256("kind: Namespace"),
        });
        let downloads = Downloads {
            files: Vec::new(),
            mirror: Some(mirror.path().display().to_string()),
            ca_certificates: Vec::new(),
        };
        let fetch = || NetworkDownloader.fetch(&file, &downloads);
        assert_eq!(fetch().await.unwrap_err().kind, ErrorKind::Io);

        let path = mirror.path().join("example.invalid/v1/app.yaml");
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, "kind: Namespace").unwrap();
        assert_eq!(fetch().await.unwrap(), b"kind: Namespace");

        std::fs::write(&path, "kind: DaemonSet").unwrap();
        assert_eq!(fetch().await.unwrap_err().kind, ErrorKind::Conflict);
    }
}
