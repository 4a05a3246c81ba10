//! An in-memory disk that survives node restarts, traces every operation, and can lose power at a chosen point.

use std::{
    io::{self, IoSlice},
    ops::Range,
    path::Path,
    sync::Arc,
};

use fanfare_log::{
    DirectoryLock, File, FileSystem, MemoryFileSystem,
    memory::{Keep, Unsynced},
};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    faults::DISK_FULL,
    world::{End, Machine, Power, SharedRng, World},
};

/// A path fragment that matches one partition's segments. Matching on `.seg` would miss most of them, because an open
/// file keeps the name that it was created with.
pub(crate) const SEGMENTS: &str = "/events-0/";

/// The power-loss style that tears every write. Random styles are drawn from the values below it.
const TEARING: u64 = 4;

/// The disk during one incarnation of a node.
#[derive(Clone)]
pub(crate) struct SimulatedDisk {
    shared: Arc<Shared>,
}

struct Shared {
    world: Arc<World>,
    machine: Arc<Machine>,
    power: Arc<Power>,
    memory: MemoryFileSystem,
    state: Mutex<DiskState>,
}

/// A point between two disk operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    /// After this many operations.
    Operation(u64),
    /// After `passing` operations on files whose path contains `part`.
    After { part: &'static str, passing: u64 },
    /// Just before a sync of a path that contains `part`, after skipping `passing` such syncs. Everything written since
    /// the previous sync can be lost.
    BeforeSync { part: &'static str, passing: u64 },
}

impl CrashPoint {
    /// Counts the operation `what` on `path`. Returns `true` if the incarnation ends before it.
    fn pass(&mut self, what: &str, path: &Path) -> bool {
        let is_at = |part: &str| path.to_string_lossy().contains(part);
        match self {
            Self::Operation(0) | Self::After { passing: 0, .. } => return true,
            Self::Operation(passing) => *passing -= 1,
            Self::After { part, passing } => {
                *passing -= u64::from(is_at(part));
            }
            Self::BeforeSync { part, passing } if what.starts_with("sync") && is_at(part) => {
                if *passing == 0 {
                    return true;
                }
                *passing -= 1;
            }
            Self::BeforeSync { .. } => {}
        }
        false
    }
}

#[derive(Default)]
struct DiskState {
    operations: u64,
    /// When and how to end the incarnation between two operations.
    ending: Option<(CrashPoint, End)>,
    /// The number of operations that failed because of an injected fault.
    failures: u64,
    /// Whether a power loss tears every unsynced write.
    tears: bool,
    /// The effects of the power loss that ended this incarnation.
    losses: Losses,
    /// The disk contents for the next incarnation.
    left: Option<MemoryFileSystem>,
}

impl SimulatedDisk {
    pub(crate) fn new(world: Arc<World>, machine: Arc<Machine>, power: Arc<Power>) -> Self {
        let memory = machine.disk.lock().clone();
        Self { shared: Arc::new(Shared { world, machine, power, memory, state: Mutex::default() }) }
    }

    pub(crate) fn memory(&self) -> &MemoryFileSystem {
        &self.shared.memory
    }

    /// Ends the incarnation at `crash_point`, if it is reached.
    pub(crate) fn end_at(&self, crash_point: CrashPoint, end: End) {
        self.shared.state.lock().ending = Some((crash_point, end));
    }

    /// Returns the number of operations that failed in this incarnation.
    pub(crate) fn failures(&self) -> u64 {
        self.shared.state.lock().failures
    }

    /// Makes a power loss tear every unsynced write.
    pub(crate) fn tear_writes(&self) {
        self.shared.state.lock().tears = true;
    }

    pub(crate) fn losses(&self) -> Losses {
        self.shared.state.lock().losses
    }

    /// Ends the incarnation now.
    pub(crate) fn end_now(&self, end: End) {
        self.shared.end(&mut self.shared.state.lock(), end);
    }

    /// Passes the disk, in the state in which this incarnation left it, to the next incarnation.
    pub(crate) fn save_to_machine(&self) {
        let left = self.shared.state.lock().left.take();
        // A graceful shutdown loses nothing.
        let left = left.unwrap_or_else(|| self.shared.memory.crashed(|_| Keep::All));
        *self.shared.machine.disk.lock() = left;
    }
}

impl Shared {
    fn end(&self, state: &mut DiskState, end: End) {
        if state.left.is_some() || self.power.is_off() {
            return;
        }
        let rng = &self.world.rng;
        let mut losses = Losses::default();
        let view = self.machine.view.lock().detached();
        let left = match end {
            End::PowerLoss => {
                view.crash();
                let style = if state.tears { TEARING } else { rng.below(TEARING) };
                self.memory.crashed(|unsynced| losses.keep(rng, style, &unsynced))
            }
            End::Kill | End::Stop | End::Exit(_) => self.memory.crashed(|_| Keep::All),
        };
        losses.count(&self.world);
        self.world.trace.add(format_args!("disk ends at operation {}: {end:?} {losses:?}", state.operations));
        (state.left, state.losses) = (Some(left), losses);
        *self.machine.view.lock() = view;
        self.power.cut(end);
    }

    /// Called before each operation.
    fn operate(&self, what: &'static str, path: &Path, detail: u64) {
        let mut state = self.state.lock();
        if self.power.is_off() {
            return;
        }
        if let Some((crash_point, end)) =
            state.ending.take_if(|(crash_point, _)| crash_point.pass(what, path))
        {
            if let CrashPoint::BeforeSync { part, .. } = crash_point {
                self.world.count(match part {
                    ".seg" | SEGMENTS => "an incarnation ended right before the sync of a segment",
                    _ => "an incarnation ended right before another sync",
                });
            }
            self.end(&mut state, end);
            return;
        }
        state.operations += 1;
        self.world.trace.add(format_args!("disk {what} {} {detail:x}", path.display()));
    }

    fn result<T>(&self, what: &'static str, result: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &result
            && !self.power.is_off()
        {
            self.world.trace.add(format_args!("disk {what} failed: {error}"));
            let fault = match error.raw_os_error() {
                Some(5) if what.starts_with("sync") => Some("a sync failed with EIO"),
                Some(5) if what == "write" => Some("a write failed with EIO"),
                Some(5) => Some("another call failed with EIO"),
                Some(28) => Some(DISK_FULL),
                _ => None,
            };
            if let Some(fault) = fault {
                self.state.lock().failures += 1;
                self.world.count(fault);
            }
        }
        result
    }

    fn file(self: &Arc<Self>, path: &Path, inner: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(SimulatedFile { disk: self.clone(), path: path.into(), inner })
    }
}

/// The number of unsynced changes that a power loss kept, lost or tore.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Losses {
    kept: u64,
    pub(crate) lost_writes: u64,
    lost_names: u64,
    pub(crate) torn: u64,
}

impl Losses {
    fn keep(&mut self, rng: &SharedRng, style: u64, unsynced: &Unsynced) -> Keep {
        let keep = match style {
            0 => Keep::Nothing,
            1 if rng.chance(90) => Keep::All,
            TEARING => Keep::Sectors(rng.next()),
            _ => match rng.below(3) {
                0 => Keep::All,
                1 => Keep::Nothing,
                _ => Keep::Sectors(rng.next()),
            },
        };
        match (keep, unsynced) {
            (Keep::All, _) | (Keep::Sectors(_), Unsynced::Name) => self.kept += 1,
            (Keep::Nothing, Unsynced::Name) => self.lost_names += 1,
            (Keep::Nothing, Unsynced::Write { .. }) => self.lost_writes += 1,
            (Keep::Sectors(_), Unsynced::Write { .. }) => self.torn += 1,
        }
        keep
    }

    fn count(&self, world: &World) {
        for (fault, count) in [
            ("a power loss lost unsynced writes", self.lost_writes),
            ("a power loss lost unsynced directory entries", self.lost_names),
            ("a power loss tore a write", self.torn),
        ] {
            if count > 0 {
                world.count(fault);
            }
        }
    }
}

struct SimulatedFile {
    disk: Arc<Shared>,
    path: Box<Path>,
    inner: Arc<dyn File>,
}

impl File for SimulatedFile {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        self.disk.operate("read", &self.path, at);
        self.disk.result("read", self.inner.read_at(buffer, at))
    }

    fn write_all_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.disk.operate("write", &self.path, xxh3_64(bytes) ^ at);
        self.disk.result("write", self.inner.write_all_at(bytes, at))
    }

    fn write_parts_at(&self, parts: &[IoSlice<'_>], at: u64) -> io::Result<()> {
        let bytes: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
        self.write_all_at(&bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.operate("sync", &self.path, 0);
        self.disk.result("sync", self.inner.sync())
    }

    fn length(&self) -> io::Result<u64> {
        self.disk.operate("length", &self.path, 0);
        self.disk.result("length", self.inner.length())
    }

    fn drop_cached(&self, range: Range<u64>) -> io::Result<()> {
        self.inner.drop_cached(range)
    }
}

impl FileSystem for SimulatedDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.shared.operate("create", path, 0);
        let created = self.shared.result("create", self.shared.memory.create(path));
        created.map(|file| self.shared.file(path, file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.shared.operate("open", path, 0);
        let opened = self.shared.result("open", self.shared.memory.open(path));
        opened.map(|file| self.shared.file(path, file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.shared.operate("rename", to, 0);
        self.shared.result("rename", self.shared.memory.rename(from, to))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.shared.operate("link", to, 0);
        self.shared.result("link", self.shared.memory.link(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.shared.operate("remove", path, 0);
        self.shared.result("remove", self.shared.memory.remove(path))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.shared.operate("create directory", path, 0);
        self.shared.result("create directory", self.shared.memory.create_dir(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.shared.operate("list", dir, 0);
        self.shared.result("list", self.shared.memory.list(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.shared.operate("sync directory", dir, 0);
        self.shared.result("sync directory", self.shared.memory.sync_dir(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<DirectoryLock>> {
        self.shared.memory.lock(path)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.shared.memory.free_bytes(dir)
    }
}
