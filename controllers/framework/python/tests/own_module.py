"""Stands for a user's module, which the hosts do not have."""


class Unloadable(Exception):
    """Pickle calls the constructor with one argument."""

    def __init__(self, first, second):
        super().__init__(f"{first} and {second}")


def halve(number):
    print("halving", number)
    if number % 2:
        raise ValueError(f"{number} is odd")
    return number // 2


def raise_unloadable():
    raise Unloadable("this", "that")
