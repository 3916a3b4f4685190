"""Store, verify, read and merge data parts, the immutable directories that hold a table's rows.

Read `part_store.py` for a part's life cycle, `part_files.py` for its files, and `merged_part.py` for a merge.
"""
