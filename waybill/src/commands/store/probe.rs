//! `waybill store probe`: tells whether a bucket can hold a log or backups, and what is wrong.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::Serialize;
use tokio::time::{sleep, timeout};
use waybill_broker::config::BrokerConfig;
use waybill_ops::config::broker::PostgresUrl;
use waybill_store::{
    LARGE_PUT_BYTES, LISTING_DELAY_MAX, LISTING_PAUSE, ObjectError, ObjectFolder, ObjectFuture,
    Objects, PART_BYTES,
};

use crate::bucket::{BucketArgs, reword};
use crate::failure::Failure;
use crate::output::{self, Format};

// Seven short steps and two long ones end in about a minute.
const SHORT_STEP: Duration = Duration::from_secs(5);
const LONG_STEP: Duration = Duration::from_secs(11);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A rejection counts at this attempt, because a gateway may lack its route briefly.
const REJECTIONS: u32 = 3;
/// The broker's own test runs up to this often, because a race shows only sometimes.
const FENCE_TESTS: usize = 5;
const TIMED_PUTS: usize = 21;
/// The size of a chunk with a few small messages.
const SMALL: &[u8] = &[b'w'; 1024];
const FOLDER: &str = "test/";
const FIRST: &str = "test/first";
const LAST: &str = "test/last";
const ABSENT: &str = "test/absent";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// s3://bucket, gs://bucket, az://account/container, oss://bucket or cos://bucket-appid, with
    /// an optional /prefix; or postgres://user@host/database
    url: String,
    /// What the bucket must be able to hold for exit code 0
    #[arg(long = "for", value_name = "PURPOSE", value_enum, default_value_t = Purpose::Log)]
    purpose: Purpose,
    #[command(flatten)]
    bucket: BucketArgs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Purpose {
    /// The log of a broker, which needs a fence
    Log,
    /// Backups
    Backups,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    url: String,
    log: bool,
    backups: bool,
    /// The checks that ran. Those that depend on a failed one are absent.
    checks: Vec<Check>,
    /// The median time of a small put.
    put_ms: Option<f64>,
    slowest_put_ms: Option<f64>,
    remarks: Vec<String>,
    #[serde(skip)]
    is_unreachable: bool,
    /// True if the first put failed for a reason that says nothing about the bucket's rights.
    #[serde(skip)]
    is_untested: bool,
}

#[derive(Serialize)]
struct Check {
    name: &'static str,
    problem: Option<String>,
}

impl Args {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        // A folder of its own keeps the probe away from any log or backup in the bucket.
        let folder = format!("probe-{:016x}", rand::random::<u64>());
        let bucket = self.bucket.open(&self.url)?.folder(&folder);
        let mut report = Report { url: self.url, ..Report::default() };
        report.examine(&bucket, &folder).await;
        output::print(format, &report, Report::text)?;
        let (is_fit, what) = match self.purpose {
            Purpose::Log => (report.log, "a log"),
            Purpose::Backups => (report.backups, "backups"),
        };
        if is_fit { Ok(()) } else { Err(report.failure(what)) }
    }
}

impl Report {
    async fn examine(&mut self, fenced: &Arc<dyn ObjectFolder>, folder: &str) {
        let bucket = &*fenced.for_locked_writer();
        // A database may have a silent address before the right one, or have to wake up.
        let limit = if PostgresUrl::has_scheme(&self.url) { LONG_STEP } else { SHORT_STEP };
        let mut written = repeat(limit, || bucket.create(FIRST, SMALL.into())).await;
        if let (Err(ObjectError::Unavailable(problem)), Some(cause)) =
            (&mut written, bucket.stall_cause())
        {
            *problem = cause;
        }
        self.remarks
            .extend(bucket.misplacement().map(|it| reword("--bucket", &format!("Warning: {it}."))));
        self.is_unreachable = matches!(written, Err(ObjectError::Unavailable(_)));
        let lacks_right =
            matches!(&written, Err(ObjectError::Rejected(why)) if why.contains("grant "));
        if !self.record("write", written.map(drop)) {
            self.is_untested = !lacks_right;
            if lacks_right {
                self.examine_other_rights(bucket).await;
            }
            if self.is_unreachable {
                self.remarks.extend(bucket.advice().into_iter().map(str::to_owned));
            }
            return;
        }
        let was_read = repeat(SHORT_STEP, || Box::pin(read(bucket))).await;
        let listed = wait_until_listed(bucket, FIRST).await;
        let (can_read, can_list) = self.record_reads(was_read, listed);
        let can_remove = self.record("remove", repeat(SHORT_STEP, || bucket.remove(FIRST)).await);
        let mut is_clean = can_remove;
        // Further objects would stay behind.
        if can_list && can_remove {
            let takes_log =
                self.record("size", put_large(bucket, LARGE_PUT_BYTES, LONG_STEP).await);
            let part = usize::try_from(PART_BYTES).unwrap_or(LARGE_PUT_BYTES);
            self.backups =
                can_read && (takes_log || put_large(bucket, part, SHORT_STEP).await.is_ok());
            self.log = can_read && self.record("fence", fence(fenced).await) && takes_log;
            self.time_puts(bucket).await;
            // Once the listing has this object, it has the earlier ones.
            if repeat(SHORT_STEP, || bucket.create(LAST, SMALL.into())).await.is_ok() {
                is_clean = wait_until_listed(bucket, LAST).await.is_ok();
            }
            is_clean &= repeat(SHORT_STEP, || Box::pin(clean(bucket))).await.is_ok();
        }
        if !is_clean {
            self.remarks
                .push(format!("The probe could not remove its folder {folder}/; delete it."));
        }
        self.remarks.extend(bucket.advice().into_iter().map(str::to_owned));
    }

    /// Tests without an object, so that one run names every missing right.
    async fn examine_other_rights(&mut self, bucket: &dyn Objects) {
        let was_read = repeat(SHORT_STEP, || bucket.read(ABSENT)).await;
        let listed = repeat(SHORT_STEP, || bucket.list(FOLDER, "")).await;
        self.record_reads(was_read.map(drop), listed.map(drop));
        self.record("remove", repeat(SHORT_STEP, || bucket.remove(ABSENT)).await);
    }

    /// A rejected read of S3 has two possible causes, and a listing can rule out one.
    fn record_reads(
        &mut self,
        mut was_read: Result<(), ObjectError>,
        listed: Result<(), ObjectError>,
    ) -> (bool, bool) {
        if let (Err(ObjectError::Rejected(problem)), Ok(())) = (&mut was_read, &listed) {
            *problem = problem.replace(" and s3:ListBucket", "");
        }
        (self.record("read", was_read), self.record("list", listed))
    }

    /// Returns whether the check has passed.
    fn record(&mut self, name: &'static str, result: Result<(), ObjectError>) -> bool {
        let problem = result.as_ref().err().map(|it| reword("--bucket", &it.to_string()));
        self.checks.push(Check { name, problem });
        result.is_ok()
    }

    async fn time_puts(&mut self, bucket: &dyn Objects) {
        let mut times = Vec::new();
        let puts = async {
            for number in 0..TIMED_PUTS {
                let (name, began) = (format!("{FOLDER}{number}"), Instant::now());
                if bucket.create(&name, SMALL.into()).await.is_ok() {
                    times.push(began.elapsed());
                }
            }
        };
        // A slow store gives fewer samples.
        let _ = timeout(SHORT_STEP, puts).await;
        times.sort();
        let ms = |time: &Duration| (time.as_secs_f64() * 10_000.0).round() / 10.0;
        (self.put_ms, self.slowest_put_ms) =
            (times.get(times.len() / 2).map(ms), times.last().map(ms));
    }

    fn text(&self) -> String {
        let row = |check: &Check| {
            [check.name.to_owned(), check.problem.clone().unwrap_or_else(|| "ok".to_owned())]
        };
        let mut lines = vec![output::table(["CHECK", "RESULT"], self.checks.iter().map(row))];
        lines.push(format!("{} {}.", self.url, self.verdict()));
        if let (true, Some(put), Some(slowest)) = (self.log, self.put_ms, self.slowest_put_ms) {
            lines.push(format!(
                "A lone send from this machine takes about one put: {put} ms, the slowest \
                 {slowest} ms."
            ));
            if !PostgresUrl::has_scheme(&self.url) {
                let half = BrokerConfig::default().object_put_interval / 2;
                lines.push(format!(
                    "Under load, add half of objectPutInterval: {half} ms by default."
                ));
            }
        }
        lines.extend(self.remarks.iter().cloned());
        lines.join("\n")
    }

    /// Names the first problem, for those who see only the standard error.
    fn failure(&self, what: &str) -> Failure {
        let problem = self.checks.iter().find_map(|it| it.problem.as_deref()).unwrap_or_default();
        let (cause, remedy) = problem.split_once("; ").unwrap_or((problem, ""));
        let url = &self.url;
        let failure = match (self.is_unreachable, self.is_untested) {
            (true, _) => Failure::unavailable(format!("{url} does not answer: {cause}")),
            (_, true) => Failure::failed(format!("{url} could not be tested: {cause}")),
            _ => Failure::failed(format!("{url} cannot hold {what}: {cause}")),
        };
        if remedy.is_empty() { failure } else { failure.hint(remedy) }
    }

    fn verdict(&self) -> String {
        let failed = self.checks.iter().filter(|check| check.problem.is_some());
        let failed = Vec::from_iter(failed.map(|check| check.name)).join(", ");
        let next = "Follow the advice above, then probe again";
        match (self.log, self.backups) {
            (true, _) => "can hold a log and backups".to_owned(),
            (_, true) => format!("can hold backups, but no log (failed: {failed}). {next}"),
            _ if self.is_untested => format!("could not be tested: the first put failed. {next}"),
            _ => format!("can hold neither a log nor backups yet (failed: {failed}). {next}"),
        }
    }
}

/// Repeats a request until it succeeds, is rejected for good, or the time is up.
async fn repeat<'a, T>(
    limit: Duration,
    request: impl Fn() -> ObjectFuture<'a, T>,
) -> Result<T, ObjectError> {
    let mut last = ObjectError::Unavailable(format!("no response within {} s", limit.as_secs()));
    let attempts = async {
        let mut rejections = 0;
        while rejections < REJECTIONS {
            match request().await {
                Ok(value) => return Some(value),
                Err(error) => last = error,
            }
            rejections += u32::from(matches!(last, ObjectError::Rejected(_)));
            sleep(RETRY_PAUSE).await;
        }
        None
    };
    let value = timeout(limit, attempts).await.ok().flatten();
    value.ok_or(last)
}

async fn read(bucket: &dyn Objects) -> Result<(), ObjectError> {
    let (found, absent) = (bucket.read(FIRST).await?, bucket.read(ABSENT).await?);
    if found.as_deref() == Some(SMALL) && absent.is_none() {
        return Ok(());
    }
    let reason = "a read does not show what was written; remove any cache before the store";
    Err(ObjectError::Rejected(reason.to_owned()))
}

async fn wait_until_listed(bucket: &dyn Objects, name: &str) -> Result<(), ObjectError> {
    let began = Instant::now();
    while began.elapsed() < LISTING_DELAY_MAX {
        let objects = repeat(SHORT_STEP, || bucket.list(FOLDER, "")).await?;
        if objects.iter().any(|object| object.name == name) {
            return Ok(());
        }
        sleep(LISTING_PAUSE).await;
    }
    let reason = "a listing omits a new object; use a store with consistent listings";
    Err(ObjectError::Rejected(reason.to_owned()))
}

async fn put_large(bucket: &dyn Objects, size: usize, limit: Duration) -> Result<(), ObjectError> {
    let (name, bytes) = (format!("{FOLDER}large-{size}"), Bytes::from(vec![0; size]));
    let Err(error) = repeat(limit, || bucket.create(&name, bytes.clone())).await else {
        return Ok(());
    };
    // A gateway may close the connection instead of responding.
    let hint = match error {
        ObjectError::Unavailable(_) => "; check the bandwidth, and any proxy's limit on bodies",
        _ => "",
    };
    Err(ObjectError::Rejected(format!("a put of {} MiB fails: {error}{hint}", size >> 20)))
}

async fn fence(bucket: &Arc<dyn ObjectFolder>) -> Result<(), ObjectError> {
    let began = Instant::now();
    let tests = async {
        for _ in (0..FENCE_TESTS).take_while(|_| began.elapsed() < LONG_STEP / 4) {
            waybill_store::probe(bucket.clone(), LONG_STEP / 2).await?;
        }
        Ok::<_, waybill_store::StoreError>(())
    };
    let reason = match timeout(LONG_STEP, tests).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no result within {} s", LONG_STEP.as_secs()),
    };
    let after_location = reason.split_once(&format!("{}: ", bucket.location()));
    Err(ObjectError::Rejected(after_location.map_or(&*reason, |(_, rest)| rest).to_owned()))
}

async fn clean(bucket: &dyn Objects) -> Result<(), ObjectError> {
    let objects = bucket.list("", "").await?;
    futures::future::try_join_all(objects.iter().map(|it| bucket.remove(&it.name))).await.map(drop)
}
