"""Programs that put a key every 20 ms until they are killed, and print `ok` or the error of each call.

Each gets the comma-separated addresses of all members as its last argument, and repeats no call itself.
"""
