// Writes one round of Avro changes to 40 machines: producer BOOTSTRAP ROUND
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"

	"example.com/dwcp"
)

func main() {
	round, err := strconv.Atoi(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	producer, err := dwcp.NewProducer(ctx, dwcp.ProducerConfig{Brokers: os.Args[1:2], Name: "fleet"})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close()
	for number := round; number < 40; number++ {
		change := dwcp.Change{Entity: fmt.Sprintf("machine-%d", number), Type: "machine"}
		switch {
		case round == 0:
			change.Document = map[string]any{"number": number, "site": "Zürich"}
		case number == round:
			change.Delete = true
		case number >= 20: // a restarted worker finds the others only in its changelog
			change.Patch = map[string]any{"/round": round}
			change.Add = map[string]float64{"/starts": 1}
			change.Insert = map[string][]any{"/tags": {fmt.Sprintf("r%d", round)}}
		default:
			continue
		}
		if _, err := producer.Send(ctx, change); err != nil {
			log.Fatal(err)
		}
	}
}
