# Custom resources for the CRDs in all.yaml.
apiVersion: shop.example/v1
kind: Widget
metadata: {name: big, namespace: shop, finalizers: [shop.example/keep]}
spec: {size: 3, replicas: 0, port: http, colours: [red, "null"], labels: {a: b}, free: {deep: [{er: 1.25}], "on": null}}
---
apiVersion: shop.example/v1beta1
kind: Planet
metadata: {name: earth}
moons: 1
texts: {long: "a text that goes on and on until it is longer than a line may be, and then goes on a little more", "": "empty key"}
---
apiVersion: sales.shop.example/v2
kind: Order
metadata: {name: "1", namespace: shop}
lines: [{widget: big, count: 2, price: 1.5e3}, {widget: small, price: 0.00001}]
