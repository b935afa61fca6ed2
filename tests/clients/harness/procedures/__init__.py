"""The table of operator procedures and conditions, which test_procedures.py runs."""
