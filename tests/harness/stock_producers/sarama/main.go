// Produces each line of its input, a key and a value with a tab between, at Sarama's defaults.
package main

import (
	"bufio"
	"log"
	"os"
	"strings"

	"github.com/IBM/sarama"
)

func main() {
	producer, err := sarama.NewSyncProducer([]string{os.Args[1]}, nil)
	if err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		key, value, _ := strings.Cut(lines.Text(), "\t")
		message := sarama.ProducerMessage{
			Topic: "dwcp.state", Key: sarama.StringEncoder(key), Value: sarama.StringEncoder(value),
		}
		if _, _, err := producer.SendMessage(&message); err != nil {
			log.Fatal(err)
		}
	}
}
