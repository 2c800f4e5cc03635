//! Runs seeds, each in a process of its own.

mod coverage;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use clap::{Parser, ValueEnum};
use parking_lot::Mutex;
use waybill_sim::known_bugs::Bug;

use coverage::Coverage;
use waybill_sim::mixes::{History, Mix, judge};
use waybill_sim::run::{Family, run};
use waybill_sim::scripts::Script;

/// A run of this many seeds must cover every event.
const FULL_COVERAGE_SEEDS: u64 = 1_000;
/// The time by which a real worker's note may follow the event.
const REAL_SLACK_MS: i64 = 700;

/// Runs the real broker and the real sidecar under simulated time, network and disk.
#[derive(Parser)]
struct Args {
    /// Run one seed and print its trace.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A up to but excluding B.
    #[arg(long, value_parser = range, value_name = "A..B")]
    seeds: Option<std::ops::Range<u64>>,
    /// Run two brokers that share one log in an object store.
    #[arg(long)]
    objects: bool,
    /// Run a mix of a group's settings, workers and jobs.
    #[arg(long, conflicts_with = "objects")]
    mixes: bool,
    /// Run long outages of sidecar and broker, under workers that live, finish or die.
    #[arg(long, conflicts_with_all = ["objects", "mixes"])]
    outages: bool,
    /// Run schedules on one or three brokers, under crashes, takeovers and scale-downs.
    #[arg(long, conflicts_with_all = ["objects", "mixes", "outages", "script", "bug"])]
    schedules: bool,
    /// Run jobs that wait for their children, on brokers that know each other.
    #[arg(long, conflicts_with_all = ["objects", "mixes", "outages", "script"])]
    joins: bool,
    /// Run job queues with a home, spread ones and moving ones side by side.
    #[arg(long, conflicts_with_all = ["objects", "mixes", "outages", "joins", "script"])]
    homes: bool,
    /// Run a scripted situation, in which the seed draws only delays.
    #[arg(long, conflicts_with_all = ["objects", "mixes", "outages"])]
    script: Option<Script>,
    /// Only print the mix of the seed, for a run with real programs.
    #[arg(long, requires_all = ["mixes", "seed"])]
    print: bool,
    /// Only check the history of such a run.
    #[arg(long, requires_all = ["mixes", "seed"], value_name = "FILE")]
    judge: Option<PathBuf>,
    /// A known bug to inject.
    #[arg(long)]
    bug: Option<Bug>,
    /// Number of parallel runs; 0 means one per processor.
    #[arg(long, default_value_t = 0)]
    jobs: usize,
    /// Directory for the traces of failed runs.
    #[arg(long, default_value = "target/sim")]
    traces: PathBuf,
    /// Stop at the first failure.
    #[arg(long)]
    first: bool,
    /// Print only the result.
    #[arg(long)]
    quiet: bool,
}

impl Args {
    fn family(&self) -> Family {
        if let Some(script) = self.script {
            Family::Script(script)
        } else if self.outages {
            Family::Outages
        } else if self.schedules {
            Family::Schedules
        } else if self.joins {
            Family::Joins
        } else if self.homes {
            Family::Homes
        } else if self.mixes {
            Family::Mixes
        } else if self.objects {
            Family::Objects
        } else {
            Family::Volumes
        }
    }
}

fn range(text: &str) -> Result<std::ops::Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected A..B")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| error.to_string());
    Ok(number(from)?..number(to)?)
}

fn main() -> ExitCode {
    let args = Args::parse();
    match (args.seed, args.seeds.clone()) {
        (Some(seed), _) if args.print => {
            // A closed pipe is not an error.
            let _ = write!(std::io::stdout(), "{}", Mix::of(seed));
            ExitCode::SUCCESS
        }
        (Some(seed), _) => match &args.judge {
            Some(file) => judge_file(seed, file),
            None => run_seed(seed, &args),
        },
        (None, seeds) => run_seeds(seeds.unwrap_or(0..100), &args),
    }
}

fn judge_file(seed: u64, file: &Path) -> ExitCode {
    let history = History::read(&std::fs::read_to_string(file).expect("a history"));
    let violations = judge(&Mix::of(seed), &history, REAL_SLACK_MS);
    for violation in &violations {
        println!("BROKEN {violation}");
    }
    if violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs one seed in this process.
fn run_seed(seed: u64, args: &Args) -> ExitCode {
    if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_default_env() {
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    }
    let memory = Path::new("/dev/shm");
    let base = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    // Not named by the process id: a killed run leaves its stores behind, and ids are reused.
    let dir = tempfile::TempDir::with_prefix_in("waybill-sim-", base).expect("a directory");
    let report = run(seed, args.family(), args.bug, dir.path());
    let mut out = std::io::stdout().lock();
    let mut text = if args.quiet { String::new() } else { report.trace };
    for violation in &report.violations {
        text.push_str(&format!("BROKEN {violation}\n"));
    }
    text.push_str(&format!("{}\n", report.counted));
    // A closed pipe is not an error.
    let _ = out.write_all(text.as_bytes());
    if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs each seed in its own process, so that no global state carries over between runs.
fn run_seeds(seeds: std::ops::Range<u64>, args: &Args) -> ExitCode {
    let began = Instant::now();
    let program = std::env::current_exe().expect("this program");
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let jobs = if args.jobs == 0 { processors } else { args.jobs };
    let (next, stop) = (AtomicU64::new(seeds.start), AtomicBool::new(false));
    let failed: Mutex<Vec<u64>> = Mutex::default();
    let coverage: Mutex<Coverage> = Mutex::default();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while !stop.load(Ordering::SeqCst) {
                    let seed = next.fetch_add(1, Ordering::SeqCst);
                    if seed >= seeds.end {
                        return;
                    }
                    if !run_child(&program, seed, args, &coverage) {
                        failed.lock().push(seed);
                        stop.fetch_or(args.first, Ordering::SeqCst);
                    }
                }
            });
        }
    });
    let mut failed = failed.into_inner();
    failed.sort_unstable();
    let ran = next.load(Ordering::SeqCst).min(seeds.end) - seeds.start;
    println!(
        "{ran} seeds from {} in {:.1} s, {} failed: {failed:?}",
        seeds.start,
        began.elapsed().as_secs_f64(),
        failed.len()
    );
    let coverage = coverage.into_inner();
    println!("seeds that saw: {}", coverage.summary());
    let has_required_events = matches!(args.family(), Family::Volumes | Family::Objects);
    let missed = if args.bug.is_none() && has_required_events && ran >= FULL_COVERAGE_SEEDS {
        coverage.missed(args.objects)
    } else {
        Vec::new()
    };
    if !missed.is_empty() {
        println!("no seed saw any of: {}", missed.join(", "));
    }
    println!("{} passed, {} failed", ran - failed.len() as u64, failed.len());
    if failed.is_empty() && missed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs one seed in a child process. Returns whether it passed.
fn run_child(program: &Path, seed: u64, args: &Args, coverage: &Mutex<Coverage>) -> bool {
    let mut command = Command::new(program);
    command.args(["--seed", &seed.to_string()]).stdin(Stdio::null());
    command.args(args.objects.then_some("--objects"));
    command.args(args.outages.then_some("--outages"));
    if args.joins {
        command.arg("--joins");
    }
    command.args(args.mixes.then_some("--mixes"));
    if args.homes {
        command.arg("--homes");
    }
    if args.schedules {
        command.arg("--schedules");
    }
    if let Some(name) = args.script.and_then(|script| script.to_possible_value()) {
        command.args(["--script", name.get_name()]);
    }
    if let Some(name) = args.bug.and_then(|bug| bug.to_possible_value()) {
        command.args(["--bug", name.get_name()]);
    }
    let output = command.output().expect("this program runs");
    if output.status.success() {
        coverage
            .lock()
            .add(String::from_utf8_lossy(&output.stdout).lines().last().unwrap_or_default());
        return true;
    }
    std::fs::create_dir_all(&args.traces).expect("a directory for traces");
    let family = match args.family() {
        Family::Volumes => "",
        Family::Objects => "objects-",
        Family::Mixes => "mixes-",
        Family::Outages => "outages-",
        Family::Schedules => "schedules-",
        Family::Joins => "joins-",
        Family::Homes => "homes-",
        Family::Script(_) => "script-",
    };
    let file = args.traces.join(format!("{family}seed-{seed}.trace"));
    std::fs::write(&file, [output.stdout.as_slice(), output.stderr.as_slice()].concat())
        .expect("a trace");
    let text = String::from_utf8_lossy(&output.stdout);
    println!("seed {seed} FAILED, see {}", file.display());
    for line in text.lines().filter(|line| line.starts_with("BROKEN")).take(5) {
        println!("    {line}");
    }
    for line in String::from_utf8_lossy(&output.stderr).lines().take(5) {
        println!("    {line}");
    }
    false
}
