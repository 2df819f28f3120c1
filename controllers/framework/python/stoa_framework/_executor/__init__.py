"""`Executor`: runs Python functions as the indexes of arrays.

`executor` groups calls into arrays. `array` takes one array from its upload to its last result, with the requests of
`client`. `files` packs what the hosts get, `runner` makes one call there, and `results` reads what it has written.
"""
