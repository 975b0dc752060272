"""The simulation of `test_job_histories.py`: the Jobs of one object on a faulty platform, without an API server."""
