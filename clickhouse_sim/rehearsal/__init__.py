"""`chsim rehearse`: load a snapshot into the simulator and try a remedy there.

`selection.py` chooses a table or a database, and `requested_steps.py` the steps. `rehearsal.py` has the phases, which
`table.py` and `database.py` fill in. Their simulated clusters are `stage.py` and `database_stage.py`.
"""
