"""The application matrix: real libraries in every topology, with a node killed under load.

| Module | Job |
|---|---|
| `cells` | The applications, and what each must achieve in each topology |
| `topologies` | Starts the clusters, and chooses the node to kill |
| `running` | Runs one application, and judges its journal |
| `scenarios` | Takes the applications through a kill or an outage, side by side |
| `java` | Compiles the Java application |
| `distant`, `network` | Takes queues in distant regions through a move of the default home, a crash and a partition |
| `lost_regions` | Takes queues, locks and ids through the loss of each of three regions |

The applications' programs are in apps/matrix, and the tests in tests/clients/applications.
"""
