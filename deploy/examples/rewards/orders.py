#!/usr/bin/env python3
"""Prints questions about invented orders, each with its answer, as JSON Lines.

    python3 orders.py COUNT [SEED] > orders.jsonl
"""

import json
import random
import sys

GOODS = ["lamps", "chairs", "books", "plates", "pens", "cables", "shirts", "clocks"]


def order(rng: random.Random) -> dict[str, str]:
    goods, (count, weight, price) = rng.choice(GOODS), rng.sample(range(2, 100), 3)
    facts = [
        (f"has {count} {goods}", f"How many {goods} does it have?", count),
        (f"weighs {weight} kg", "How much does it weigh?", weight),
        (f"costs {price} dollars", "How much does it cost?", price),
    ]
    rng.shuffle(facts)
    _, question, answer = rng.choice(facts)
    return {"prompt": f"The order {facts[0][0]}, {facts[1][0]} and {facts[2][0]}. {question}", "answer": str(answer)}


if __name__ == "__main__":
    generator = random.Random(int(sys.argv[2]) if len(sys.argv) > 2 else 0)
    for _ in range(int(sys.argv[1])):
        print(json.dumps(order(generator)))
