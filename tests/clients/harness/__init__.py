"""Code that several tests share. A test file imports from here, and never from another test file.

| Module | Job |
|---|---|
| `processes` | Starts and constrains one process, and damages its disk, files or clock |
| `clusters` | Starts clusters of each topology, and reads their state |
| `clients` | Speaks each protocol, often without a library |
| `workloads` | Writes data, and checks that it was kept |
| `reference` | Real and fake Redis and Valkey servers, and comparisons with them |
| `features` | Fixtures and helpers of one feature, such as backups or the changes feed |
| `manual` | Reads the manual, and runs its examples |
| `alerts`, `matrix`, `procedures` | The tables of scenarios for alerts, applications and operator procedures |
| `tiers`, `costs`, `in_memory` | pytest plugins for `cargo xtask test` |

The basic fixtures are beside this package, in conftest.py and clusters.py. Each pytest.ini loads the package with
`-p harness`, so that pytest rewrites its assertions.
"""
