"""The table of half-broken links, disks and hosts: `hosts` runs the nodes, and `clients` checks their answers."""
