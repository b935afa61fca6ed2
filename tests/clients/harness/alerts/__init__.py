"""The table of the alerts of `trefoil status`, which test_alerts.py runs."""
