//! A worker's Lua VM, with its compiled copies of cached scripts and function libraries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hashbrown::HashMap;
use trefoil_commands::CommandError;
use trefoil_replica::control::clock::thread_cpu_ms;
use trefoil_script::{Engine, Function, LibraryFunction, Script, ScriptFlags, Sha, sha1_hex};
use trefoil_store::catalog::Namespace;

use crate::node::Node;
use crate::scripting::cache::CachedScript;
use crate::scripting::{Plan, Retention, log};

/// A string on the Lua heap is built in a buffer, and copied again as an argument or a result.
const HEAP_COPIES: u64 = 4;
/// An ordinary script runs even at the memory limit of the process, for example to delete keys.
const HEAP_GROWTH_MIN: u64 = 8 << 20;

/// The processor time for a new library's top-level code, which cannot be killed and whose
/// instructions may each be slow. Stored libraries have no such limit, because they must load on
/// every worker.
const LOAD_CPU_MS_MAX: u64 = 2_000;

/// A script or function that is ready to run.
#[derive(Clone, Copy)]
pub struct Target {
    pub(crate) function: Function,
    /// `None` for a script without a shebang line.
    pub(crate) flags: Option<ScriptFlags>,
    pub(crate) plan: Plan,
}

pub(crate) struct CompiledScript {
    pub(crate) cached: Arc<CachedScript>,
    pub(crate) target: Target,
}

/// A function library in one worker's Lua VM.
pub struct LoadedLibrary {
    /// Its source code.
    pub source: Arc<[u8]>,
    /// Empty if the library failed to load on this worker.
    pub functions: Vec<LibraryFunction>,
    plan: Plan,
}

/// A worker's Lua VM and the code loaded into it.
pub struct Runtime {
    pub(crate) engine: Engine,
    scripts: HashMap<Sha, CompiledScript>,
    cache_generation: u64,
    libraries: BTreeMap<Vec<u8>, LoadedLibrary>,
    /// Keyed by the name in lower case.
    functions: HashMap<Vec<u8>, Target>,
    catalog_version: u64,
    memory_limit: u64,
}

impl Runtime {
    pub(crate) fn new(node: &Node, seed: u32) -> Runtime {
        Runtime {
            engine: Engine::new(seed, &node.replica.settings.presentation.redis_version()),
            scripts: HashMap::new(),
            cache_generation: 0,
            libraries: BTreeMap::new(),
            functions: HashMap::new(),
            catalog_version: 0,
            memory_limit: 0,
        }
    }

    /// Applies the current memory limit and drops scripts that have left the cache.
    pub(crate) fn refresh(&mut self, node: &Node) {
        let limit = node.replica.settings.lua_memory_limit.load(Relaxed);
        if std::mem::replace(&mut self.memory_limit, limit) != limit {
            self.engine.set_memory_limit(limit as usize);
            self.engine.collect_garbage();
            // Libraries that exceeded the old limit get another try.
            self.catalog_version = u64::MAX;
        }
        let generation = node.scripting.cache.generation();
        if std::mem::replace(&mut self.cache_generation, generation) != generation {
            for (_, removed) in self.scripts.extract_if(|_, script| script.cached.is_removed()) {
                self.engine.release(removed.target.function);
            }
            if self.scripts.is_empty() {
                self.engine.collect_garbage();
            }
        }
    }

    /// Runs a script with a heap that fits into the `available` bytes of the process.
    pub(super) fn run(
        &mut self,
        invocation: trefoil_script::Invocation<'_>,
        host: &mut dyn trefoil_script::Host,
        reply: trefoil_wire::resp::Reply<'_>,
        available: u64,
    ) -> Result<(), String> {
        // The collector lets the heap double between its cycles, however little is live.
        let heap = self.engine.memory() as u64;
        let growth = (available / HEAP_COPIES).max(heap).max(HEAP_GROWTH_MIN);
        self.engine.set_memory_limit(self.memory_limit.min(heap.saturating_add(growth)) as usize);
        let result = self.engine.run(invocation, host, reply);
        self.engine.set_memory_limit(self.memory_limit as usize);
        result
    }

    /// Finds a cached script, and compiles it if this worker has not run it yet.
    pub(crate) fn script(
        &mut self,
        node: &Node,
        sha: &Sha,
    ) -> Result<Option<&CompiledScript>, CommandError> {
        if !self.scripts.contains_key(sha) {
            let Some(cached) = node.scripting.cache.get(sha) else { return Ok(None) };
            let function = self.engine.compile(&cached.script).map_err(CommandError::Detailed)?;
            self.keep(*sha, cached, function);
        }
        Ok(self.scripts.get(sha).inspect(|script| script.cached.touch()))
    }

    /// Compiles and caches a script, unless it is cached already.
    pub fn add_script(
        &mut self,
        node: &Node,
        source: &[u8],
        retention: Retention,
    ) -> Result<(Sha, Target), CommandError> {
        trefoil_script::check_len(source).map_err(CommandError::Detailed)?;
        let sha = sha1_hex(source);
        let target = match self.script(node, &sha)? {
            Some(script) => script.target,
            None => {
                let script = Script::parse(source).map_err(CommandError::Detailed)?;
                let function = self.engine.compile(&script).map_err(CommandError::Detailed)?;
                self.keep(sha, node.scripting.cache.insert(sha, script), function)
            }
        };
        if retention == Retention::UntilFlush {
            node.scripting.cache.pin(&sha);
        }
        Ok((sha, target))
    }

    fn keep(&mut self, sha: Sha, cached: Arc<CachedScript>, function: Function) -> Target {
        let target = Target { function, flags: cached.script.flags, plan: cached.plan };
        self.scripts.insert(sha, CompiledScript { cached, target });
        target
    }

    pub(crate) fn function(&mut self, node: &Node, name: &[u8]) -> Option<Target> {
        self.libraries(node);
        self.functions.get(name).or_else(|| self.functions.get(&name.to_ascii_lowercase())).copied()
    }

    /// Returns the libraries in the catalog, after loading those that have changed.
    pub fn libraries(&mut self, node: &Node) -> &BTreeMap<Vec<u8>, LoadedLibrary> {
        let version = node.replica.keyspace.catalog().version(Namespace::Functions);
        if std::mem::replace(&mut self.catalog_version, version) != version {
            self.reload(
                node.replica.keyspace.catalog().entries(Namespace::Functions).into_iter().collect(),
            );
        }
        &self.libraries
    }

    #[cold]
    fn reload(&mut self, sources: BTreeMap<Vec<u8>, Arc<[u8]>>) {
        let outdated = self.libraries.extract_if(.., |name, library| {
            library.functions.is_empty()
                || sources.get(name).is_none_or(|source| !Arc::ptr_eq(source, &library.source))
        });
        for registered in outdated.flat_map(|(_, library)| library.functions) {
            self.engine.release(registered.function);
        }
        self.functions.clear();
        for (name, source) in sources {
            let library = self
                .libraries
                .entry(name)
                .or_insert_with_key(|name| load(&mut self.engine, name, source));
            for LibraryFunction { name, flags, function, .. } in &library.functions {
                // Regions can load libraries with the same function concurrently. The first
                // library by name wins everywhere.
                let target =
                    Target { function: *function, flags: Some(*flags), plan: library.plan };
                self.functions.entry(name.to_ascii_lowercase().into_bytes()).or_insert(target);
            }
        }
    }

    /// Loads a library without keeping it, and returns the names of its functions.
    pub fn try_library(&mut self, source: &[u8]) -> Result<Vec<String>, CommandError> {
        let started_ms = thread_cpu_ms();
        let is_overdue = || thread_cpu_ms() - started_ms > LOAD_CPU_MS_MAX;
        let library =
            self.engine.load_library(source, log, &is_overdue).map_err(CommandError::Detailed)?;
        library.functions.iter().for_each(|registered| self.engine.release(registered.function));
        Ok(library.functions.into_iter().map(|registered| registered.name).collect())
    }
}

fn load(engine: &mut Engine, name: &[u8], source: Arc<[u8]>) -> LoadedLibrary {
    // The library's log messages were written once already, by FUNCTION LOAD.
    match engine.load_library(&source, |_, _| {}, &|| false) {
        Ok(library) => LoadedLibrary {
            source,
            plan: Plan::of(&library.analysis),
            functions: library.functions,
        },
        Err(error) => {
            tracing::error!(
                "function library {} failed to load, so its functions are unavailable: {error:?}",
                name.escape_ascii()
            );
            LoadedLibrary { source, plan: Plan::Tentative, functions: Vec::new() }
        }
    }
}
